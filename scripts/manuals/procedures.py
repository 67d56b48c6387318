"""The numbered procedures of docs/reference/standbys.md, read from the page and run as printed."""

import re
import textwrap
from pathlib import Path

from sandbox import Broken, Job, Sandbox

ROOT = Path(__file__).resolve().parents[2]


def for_node(text: str, replica: int) -> str:
    """The manual prints the lines of node 0. The hosts share one folder, so each gets a roster."""
    text = re.sub(r"(@|next-|standby-|--replica-id |/biplane/)0\b", rf"\g<1>{replica}", text)
    return re.sub(r"(next|cluster)\.toml", rf"\1-{replica}.toml", text)


class Units:
    """Stands in for systemd: it runs the `ExecStart` of the units in deploy/."""

    def __init__(self, box: Sandbox) -> None:
        self.box = box
        self.running: dict[str, Job] = {}

    def start(self, unit: str) -> Job:
        name, replica = unit.split("@")
        text = (ROOT / f"deploy/{name}@.service").read_text().replace("\\\n", " ")
        text = for_node(text.replace("%i", "0"), int(replica))
        for folder in re.findall(r"^RuntimeDirectory=(.*)", text, re.MULTILINE):
            self.box.run(f"mkdir -p /run/{folder}")
        [line] = re.findall(r"^ExecStart=/usr/local/bin/(.*)", text, re.MULTILINE)
        self.running[unit] = self.box.start(line)
        return self.running[unit]

    def stop(self, unit: str) -> None:
        if job := self.running.pop(unit, None):
            job.stop()


class Procedure:
    """The commands of each step below a heading."""

    def __init__(self, units: Units, heading: str) -> None:
        self.units = units
        page = (ROOT / "docs/reference/standbys.md").read_text()
        section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
        self.steps: dict[int, str] = {}
        for number, step in enumerate(re.split(r"\n\d\. ", section)[1:], 1):
            if blocks := re.findall(r"```sh\n(.*?) *```", step, re.DOTALL):
                self.steps[number] = textwrap.dedent("".join(blocks))
        self.left = set(self.steps)

    def text(self, step: int, replica: int = 0) -> str:
        if step not in self.steps:
            raise Broken(f"step {step} has no commands")
        self.left.discard(step)
        # These sources record no restore, and a script has no terminal to be asked on.
        text = self.steps[step].replace("biplane restore", "biplane restore --jumps first")
        return for_node(text, replica)

    def run(self, step: int, replica: int = 0) -> str:
        printed = ""
        for part in re.split(r"^(systemctl .*)\n", self.text(step, replica), flags=re.MULTILINE):
            match part.split():
                case ["systemctl", "enable", "--now", unit]:
                    self.units.start(unit)
                case ["systemctl", "disable", "--now", unit]:
                    self.units.stop(unit)
                case ["systemctl", *_]:
                    raise Broken(f"nothing stands for `{part}`")
                case _:
                    printed += self.units.box.run(f"set -e\n{part}")
        return printed

    def check_done(self) -> None:
        if self.left:
            raise Broken(f"the steps {sorted(self.left)} have not run")

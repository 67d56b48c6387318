"""A shell with a home and ports of its own, which runs a manual's lines and judges their ends."""

import json
import os
import random
import re
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

# Seconds after which a command or a condition has failed, also on a starved machine.
LIMIT = 180
# Below the ports that the kernel gives to outgoing connections.
PORTS = range(12_000, 30_000)
# For each kind of output, the paths and types that the releases printed.
FIELDS: dict[str, list[str]] = json.loads(Path(__file__).with_name("fields.json").read_text())


class Broken(Exception):
    """A line did not do what its manual says."""


def fields_of(value: object, path: str = "") -> Iterator[str]:
    """Such as `.nodes[].name:string`."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from fields_of(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields_of(inner, f"{path}[]")
    kinds = {dict: "object", list: "array", str: "string", bool: "boolean", type(None): "null"}
    yield f"{path}:{kinds.get(type(value), 'number')}"
    # A field that may be null is listed without a type.
    yield path


def wait(what: Callable[[], str], is_met: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LIMIT
    while not is_met():
        if time.monotonic() > deadline:
            raise Broken(f"waited in vain for {what()}")
        time.sleep(0.02)


class Job:
    """One command line in a process group of its own."""

    def __init__(self, line: str, folder: Path, variables: dict[str, str]) -> None:
        self.line = line
        logs = Path(tempfile.mkdtemp(dir=folder / "logs"))
        self.stdout = logs / "stdout"
        self.stderr = logs / "stderr"
        with self.stdout.open("w") as stdout, self.stderr.open("w") as stderr:
            self.process = subprocess.Popen(
                ["bash", "-o", "pipefail", "-c", line],
                cwd=folder,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )

    def told(self) -> str:
        return self.stdout.read_text(errors="replace") + self.stderr.read_text(errors="replace")

    def report(self) -> str:
        return f"`{self.line}`\n{self.told()[-2000:]}"

    def has_ended(self) -> bool:
        return self.process.poll() is not None

    def code(self) -> int:
        wait(lambda: f"the end of {self.report()}", self.has_ended)
        return self.process.returncode

    def ends_with(self, code: int) -> str:
        if self.code() != code:
            raise Broken(f"exit code {self.code()} in place of {code}: {self.report()}")
        return self.stdout.read_text()

    def says(self, words: str) -> None:
        wait(self.report, lambda: words in self.told() or self.has_ended())
        if words not in self.told():
            raise Broken(f"{words!r} is missing: {self.report()}")

    def handles(self, number: signal.Signals) -> bool:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        caught = int(status.partition("SigCgt:")[2].split()[0], 16)
        return bool(caught & (1 << (number - 1)))

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(number)
        self.ends_with(0)

    def kill(self) -> None:
        if not self.has_ended():
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


class Sandbox:
    """When `cleanup` closes, its processes end and its folder goes."""

    def __init__(self, program: Path, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="biplane-")))
        for name in ["bin", "logs", "etc", "backups"]:
            (self.folder / name).mkdir()
        (self.folder / "bin/biplane").symlink_to(program)
        # Otherwise a node would look for this file in the folders above.
        (self.folder / ".env").touch()
        self.variables = {
            "HOME": str(self.folder),
            "TMPDIR": str(self.folder),
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
        }
        # What stands for the paths, hosts and placeholders of the manuals.
        self.places = {"/etc/biplane": "etc", "/var/lib/biplane": "data", "/backups": "backups"}

    def claim_ports(self, distances: Sequence[int]) -> int:
        """A base with free ports at these distances. The Rust tests respect the same claims."""
        for base in random.sample(PORTS, 1000):
            with suppress(OSError), ExitStack() as claims:
                for port in (base + distance for distance in distances):
                    claim = claims.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
                    claim.bind(f"\0biplane-test-port-{port}")
                    for kind in [socket.SOCK_STREAM, socket.SOCK_DGRAM]:
                        with socket.socket(socket.AF_INET, kind) as probe:
                            probe.bind(("127.0.0.1", port))
                self.cleanup.push(claims.pop_all())
                return base
        raise Broken("no free ports")

    def localize(self, text: str) -> str:
        for printed, local in self.places.items():
            text = text.replace(printed, local)
        if re.search(r"10\.0\.0\.|\.example|:8[0-3]9\d\b", text):
            raise Broken(f"`{text}` names an address that nothing stands for")
        return text

    def spawn(self, line: str) -> Job:
        job = Job(self.localize(line), self.folder, self.variables)
        self.cleanup.callback(job.kill)
        return job

    def start(self, line: str) -> Job:
        """A command that goes on, and gets signals itself."""
        return self.spawn(f"exec {line}")

    def run(self, line: str, code: int = 0) -> str:
        return self.spawn(line).ends_with(code)

    def prints(self, line: str, expected: str) -> None:
        if (printed := self.run(line)) != expected:
            raise Broken(f"`{line}` printed {printed!r} in place of {expected!r}")

    def until(self, line: str, code: int = 0) -> None:
        attempts: list[Job] = []

        def attempt() -> bool:
            time.sleep(0.2 if attempts else 0)
            attempts.append(self.spawn(line))
            return attempts[-1].code() == code

        wait(lambda: f"exit code {code} of {attempts[-1].report()}", attempt)

    def has_fields(self, kind: str, line: str) -> None:
        """The first JSON value that the line prints has at least the fields of the releases."""
        printed = self.run(line)
        try:
            value, _ = json.JSONDecoder().raw_decode(printed)
        except ValueError as error:
            raise Broken(f"`{line}` printed no JSON: {printed!r}") from error
        if missing := set(FIELDS[kind]) - set(fields_of(value)):
            raise Broken(f"`{line}` lacks {sorted(missing)}: {printed}")

"""What a new user runs before the guide: README.md, and then docs/getting-started.md."""

from project import ROOT, blocks, write_python
from sandbox import Broken, Job, Sandbox


def commands(page: str) -> list[str]:
    """The page's shell lines, without those that build or install.

    That leaves out the Rust example of protocol 0.12, which server/sdk-0.12 tests.
    """
    return [
        line
        for language, text in blocks(page)
        if language == "sh"
        for line in text.splitlines()
        if not line.startswith("cargo ") and "pip install" not in line
    ]


def readme(box: Sandbox) -> None:
    """The caller has started `biplane dev`."""
    lines = [line for line in commands("README.md") if line != "biplane dev"]
    box.prints(" && ".join(lines), "Sent 1 message (5 B).\nhello\n")
    program = "".join(text for language, text in blocks("README.md") if language == "python")
    write_python(box, "readme.py", program)
    box.prints(".venv/bin/python readme.py", "[b'hello', b'order 1']\n")


def getting_started(box: Sandbox, dev: Job) -> None:
    page = "docs/getting-started.md"
    (box.folder / "examples/python").mkdir(parents=True)
    for example in ROOT.glob("examples/python/*.py"):
        write_python(box, str(example.relative_to(ROOT)), example.read_text())
    *lines, watch = commands(page)
    printed = "".join(box.run(line) for line in lines)
    samples = [text for language, text in blocks(page) if language == "text"]
    for expected in [samples[-1], "read 100 messages"]:
        if expected not in printed:
            raise Broken(f"{page} printed {printed!r}, which lacks {expected!r}")
    watcher = box.start(watch)
    watcher.says("primary")
    fail_over(box, dev)
    watcher.kill()


def fail_over(box: Sandbox, dev: Job) -> None:
    """Kills node 0, and starts it with the command that `biplane dev` prints."""
    advice = "start it again with: "
    box.run(f"kill -KILL $(pgrep -P {dev.process.pid} -f 'replica-id 0')")
    dev.says(advice)
    box.prints("biplane consume shop payments", "first\nsecond\n")
    box.start(dev.told().partition(advice)[2].splitlines()[0])
    box.until("biplane status")

"""The application that the guide prints: its files and commands, installed and built."""

import json
import os
import re
import subprocess
from pathlib import Path

from sandbox import Broken, Sandbox

ROOT = Path(__file__).resolve().parents[2]
GUIDE = ["docs/applications.md", "docs/reference/clients.md", "docs/reference/application-tests.md"]


def blocks(page: str) -> list[tuple[str, str]]:
    """The language and the text of each code block."""
    return re.findall(r"(?ms)^```(\w*)\n(.*?)^```$", (ROOT / page).read_text(encoding="utf-8"))


def write_python(box: Sandbox, name: str, text: str) -> None:
    """Refuses a program that would fail in only some of its runs."""
    if "apache_iggy" in text and "os._exit(0)" not in text and "worker.main(" not in text:
        raise Broken(f"{name} must end with os._exit(0): the client can abort Python's shutdown")
    (box.folder / name).write_text(box.localize(text))


def run_tool(command: list[str], folder: Path) -> str:
    """Unlike a sandbox, this keeps the caller's variables, which configure pip and cargo."""
    variables = os.environ | {"PIP_NO_CACHE_DIR": "1", "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    done = subprocess.run(
        command, cwd=folder, env=variables, stdout=subprocess.PIPE, text=True, check=False
    )
    if done.returncode != 0:
        raise Broken(f"exit code {done.returncode} of `{' '.join(command)}`")
    return done.stdout


def library_flags(manifest: str) -> list[str]:
    """Leads rustc to the manifest's dependencies in the build of the quick tests.

    Cargo would choose other features for a separate package, and build every dependency again.
    """
    build = "cargo test --workspace --locked --test server --no-run"
    printed = run_tool([*build.split(), "--message-format=json-render-diagnostics"], ROOT)
    messages = [json.loads(line) for line in printed.splitlines()]
    libraries = [
        (message["target"]["name"], message["package_id"], len(message["features"]), Path(file))
        for message in messages
        for file in message.get("filenames", [])
        if file.endswith(".rlib")
    ]
    folders = {
        Path(file).parent
        for message in messages
        if message["reason"] == "compiler-artifact"
        for file in message["filenames"]
    }
    flags = [f"-Ldependency={folder}" for folder in folders]
    for name, wanted in re.findall(r"(?m)^(\S+) = (.*)", manifest.partition("[dependencies]")[2]):
        crate = name.replace("-", "_")
        version = re.search(r'"=?(\d[^"]*)"', wanted)
        builds = [
            (features, file)
            for library, package, features, file in libraries
            if library == crate and (not version or f"@{version[1]}." in f"{package}.")
        ]
        if not builds:
            raise Broken(f"the tests are not built with {name} = {wanted}")
        # Cargo also builds a smaller tokio, for code that runs at compile time.
        _, file = max(builds)
        # Cargo keeps a library's metadata out of its archive.
        flags += [f"--extern={crate}={file}", f"--extern={crate}={file.with_suffix('.rmeta')}"]
    return flags


class Project:
    """A block of `sh` is a command, and `text` is a sample. Any other names its file in line 1."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.commands: list[str] = []
        self.files: dict[str, str] = {}
        for language, text in (block for page in GUIDE for block in blocks(page)):
            if language == "sh":
                self.commands.append(text.strip())
            elif name := re.match(r"(?:#|//) (\S+\.(?:py|rs|toml))\n", text):
                self.files[name[1]] = text
            elif language != "text":
                raise Broken(f"this block is neither a command nor a file:\n{text}")
        for file in self.files.keys() - {"Cargo.toml"}:
            if not any(Path(file).stem in command for command in self.commands):
                raise Broken(f"no command of the guide runs {file}")
        self.unused = set(self.commands)

    def command(self, words: str) -> str:
        """The one block of commands that contains these words."""
        found = [command for command in self.commands if words in command]
        if len(found) != 1:
            raise Broken(f"{len(found)} blocks of the guide contain {words!r}")
        self.unused.discard(found[0])
        return found[0]

    def build(self) -> None:
        run_tool(["bash", "-ec", self.command("pip install")], self.folder)
        rustc = ["rustc", "--edition=2024", "-Dwarnings", f"--out-dir={self.folder}"]
        rustc += library_flags(self.files["Cargo.toml"])
        for name, text in self.files.items():
            if name.endswith(".rs"):
                source = self.folder / Path(name).name
                source.write_text(text)
                kind = "--test" if name.startswith("tests/") else "--crate-type=bin"
                # In the repository, rustup chooses the compiler that built the libraries.
                run_tool([*rustc, kind, str(source)], ROOT)

    def install(self, box: Sandbox) -> None:
        """The sandbox must already know the ports that stand for those in the files."""
        (box.folder / "built").symlink_to(self.folder)
        (box.folder / ".venv").symlink_to(self.folder / ".venv")
        box.places |= {"cargo run --bin ": "built/", "cargo test --test ": "built/"}
        for name, text in self.files.items():
            if name.endswith(".py"):
                write_python(box, name, text)

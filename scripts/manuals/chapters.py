"""Chooses chapters by the command line, and runs each in a sandbox of its own."""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from sandbox import Broken, Sandbox

Chapter = Callable[..., None]


def parse_arguments(prog: str, about: str, known: Sequence[Chapter]) -> tuple[Path, list[Chapter]]:
    """The binary and the chosen chapters. From here on, a signal lets the cleanups run."""
    chapters = {chapter.__name__: chapter for chapter in known}
    parser = argparse.ArgumentParser(prog=prog, description=about)
    parser.add_argument("biplane", type=Path, help="the binary")
    parser.add_argument("chapter", nargs="*", help=f"only these of: {', '.join(chapters)}")
    args = parser.parse_args()
    if not args.biplane.is_file() or not os.access(args.biplane, os.X_OK):
        parser.error(f"{args.biplane} is no program")
    if unknown := set(args.chapter) - set(chapters):
        parser.error(f"there is no chapter {min(unknown)}")
    for ending in [signal.SIGTERM, signal.SIGHUP]:
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    return args.biplane.resolve(), [chapters[name] for name in args.chapter or chapters]


def run_chapter(chapter: Chapter, program: Path, *arguments: object) -> bool:
    """Prints the verdict, and returns whether the chapter has passed."""
    began = time.monotonic()
    try:
        with ExitStack() as cleanup:
            chapter(Sandbox(program, cleanup), *arguments)
    except Broken as error:
        print(f"FAILED  {chapter.__name__}: {error}", flush=True)
        return False
    print(f"ok      {chapter.__name__} ({time.monotonic() - began:.1f} s)", flush=True)
    return True

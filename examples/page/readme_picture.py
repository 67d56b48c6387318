#!/usr/bin/env python3
"""Takes the README's picture of the cluster page, which shows the version of the given binary.

The scene is the first one of test_topics.py. It needs `chromium` and `chromedriver` on the PATH.
"""

import argparse
import contextlib
import pathlib
import shutil
import tempfile

from drive import wait
from test_topics import Cluster, Page, fill, lag_is_trouble

PICTURE = pathlib.Path(__file__).resolve().parents[2] / "docs/pictures/cluster-page.png"
WIDTH, HEIGHT = 1200, 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--biplane", default="target/release/biplane", type=pathlib.Path)
    parser.add_argument("--out", default=PICTURE, type=pathlib.Path)
    options = parser.parse_args()
    chromium, chromedriver = shutil.which("chromium"), shutil.which("chromedriver")
    if not chromium or not chromedriver:
        parser.error("chromium and chromedriver must be on the PATH")
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(options.biplane.resolve(), folder)
        stack.callback(cluster.stop)
        page = Page(folder, chromium, chromedriver)
        stack.callback(page.close)
        for node in range(3):
            wait(f"node {node} to be ready", 60, lambda node=node: cluster.ready(node))
        fill(cluster)
        page.width(WIDTH)
        page.log_in(cluster.url(0))
        lag_is_trouble(cluster, page, folder)
        page.command("Emulation.setDeviceMetricsOverride", width=WIDTH, height=HEIGHT,
                     deviceScaleFactor=1, mobile=False)
        page.shoot(options.out, full=False)


if __name__ == "__main__":
    main()

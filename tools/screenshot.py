"""Runs `flowlog demo`, and takes a picture of its app in the console."""

from __future__ import annotations

import argparse
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from tools.chromium import chromium

PICTURE = Path(__file__).parents[1] / "docs" / "images" / "console.png"
WAIT_S = 90
MEASURING_MS = 7000
"""Rates cover the last few seconds."""


def console_url(demo: subprocess.Popen[str]) -> str:
    """The address that the demo prints, once it serves."""
    assert demo.stderr is not None
    found = next(filter(None, (re.search(r"console at (\S+)", line) for line in demo.stderr)))
    deadline_s = time.monotonic() + WAIT_S
    while True:
        try:
            build_opener(ProxyHandler({})).open(found[1]).close()
            return found[1]
        except OSError:
            if time.monotonic() > deadline_s:
                raise
            time.sleep(0.2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("path", nargs="?", type=Path, default=PICTURE)
    path = parser.parse_args().path
    command = [sys.executable, "-m", "flowlog", "demo", "--speed", "43200"]
    with (
        chromium() as browser,
        subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        ) as demo,
    ):
        try:
            page = browser.new_page(
                viewport={"width": 1520, "height": 800},
                device_scale_factor=1.5,
                color_scheme="dark",
                reduced_motion="reduce",
            )
            page.goto(console_url(demo))
            page.wait_for_selector(".edge.flowing", state="attached", timeout=WAIT_S * 1000)
            page.wait_for_timeout(MEASURING_MS)
            page.screenshot(path=path)
        finally:
            demo.send_signal(signal.SIGTERM)
    print(path)


if __name__ == "__main__":
    main()

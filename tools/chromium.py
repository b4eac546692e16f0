"""Starts the machine's Chromium for Playwright."""

import os
import shutil
from contextlib import closing, contextmanager

FLAGS = [
    *("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"),
    *("--disable-background-networking", "--disable-component-update"),
]


@contextmanager
def chromium():
    """A headless browser with a new, empty profile."""
    from playwright.sync_api import sync_playwright

    path = os.environ.get("FLOWLOG_CHROMIUM") or shutil.which("chromium")
    assert path, "there is no chromium on the PATH: run scripts/test-browser"
    with (
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=path, args=FLAGS)) as browser,
    ):
        yield browser

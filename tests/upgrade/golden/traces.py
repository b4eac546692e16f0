"""Finds traces of the machine that makes an archive."""

import getpass
import re
import socket
import sys
from pathlib import Path

from tests.upgrade.releases import ROOT


def check_no_trace(data, place):
    assert socket.gethostname() == "localhost", "run scripts/golden-data"
    folders = ROOT, Path.home(), Path(sys.base_prefix, "lib")
    names = "|".join(re.escape(f"{folder}/") for folder in folders)
    found = re.search(rf"{names}|/{getpass.getuser()}\b".encode(), data)
    assert not found, f"{place} has {data[max(0, found.start() - 80) : found.end() + 80]}"

"""The commands of docs/install.md work. They download the dependencies, so they are `slow`."""

import shutil

import pytest

from tests.docs.blocks import ROOT, commands
from tests.docs.terminal import terminal as terminal

CHECK = "import sqlalchemy; from flowlog.records import native; assert native.codec"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["From a checkout", "From a git URL", "From a wheel"])
def test_an_install_has_the_command_the_extra_and_the_codec(terminal, way):
    sections = "Requirements", way, "Check the install"
    script = (
        " && ".join(line for heading in sections for line in commands("install", heading))
        .replace("/path/to/flowlog", str(ROOT))
        .replace("https://example.com/flowlog.git", f"file://localhost{ROOT}")
    )
    process, log = terminal.spawn(script)
    assert process.wait(600) == 0, log.read_text()
    terminal.run(f".venv/bin/flowlog --version && .venv/bin/python -c '{CHECK}'")
    shutil.rmtree(terminal.folder / ".venv")

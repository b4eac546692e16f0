"""The tutorial works as it is written, in an empty folder."""

import pytest

from tests.docs.blocks import DOCS, blocks
from tests.docs.terminal import terminal as terminal
from tests.docs.walkthrough import FILE, Walkthrough

TUTORIAL = DOCS / "guide/first-app.md"
QUERIES = (
    "flowlog consume",
    "flowlog state",
    "flowlog doctor",
    "flowlog app top",
    "curl",
    "python -c",
)


def test_each_block_of_the_tutorial_is_saved_or_run():
    for block in blocks(TUTORIAL):
        assert block.language == "console" or FILE.search(block.introduction), block.line


@pytest.mark.thorough
def test_the_tutorial_and_the_troubleshooting_of_its_app_print_what_they_show(terminal):
    *sections, stop = dict.fromkeys(block.heading for block in blocks(TUTORIAL))
    reader = Walkthrough(terminal, queries=QUERIES)
    reader.follow(TUTORIAL, *sections)
    reader.follow(DOCS / "guide/no-output.md")
    reader.follow(TUTORIAL, stop)

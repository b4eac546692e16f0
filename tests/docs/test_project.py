"""The project of docs/guide/project.md works as it is written, in an empty folder."""

from zipfile import ZipFile

import pytest

from tests.docs.blocks import DOCS, blocks
from tests.docs.terminal import terminal as terminal
from tests.docs.walkthrough import FILE, Walkthrough

PAGE = DOCS / "guide/project.md"


def test_each_block_of_the_project_is_saved_or_run():
    for block in blocks(PAGE):
        assert block.language == "console" or FILE.search(block.introduction), block.line


@pytest.mark.thorough
def test_the_project_passes_its_tests_and_prints_what_the_page_shows(terminal):
    *sections, wheel = dict.fromkeys(block.heading for block in blocks(PAGE))
    assert wheel == "Build a wheel"
    Walkthrough(terminal).follow(PAGE, *sections)


@pytest.mark.slow
def test_the_wheel_of_the_project_has_the_app(terminal):
    """It is `slow` because pip downloads the build backend."""
    Walkthrough(terminal).follow(PAGE, "The package", "The app", "Build a wheel")
    with ZipFile(terminal.folder / "wheels/shop-1.0.0-py3-none-any.whl") as wheel:
        assert {"shop/main.py", "shop/models.py"} <= set(wheel.namelist())

"""A walkthrough fails where a reader would see something else than the page shows."""

import pytest

from tests.docs.terminal import terminal as terminal
from tests.docs.walkthrough import RunningServer, Walkthrough, output_pattern


@pytest.fixture
def page(tmp_path):
    def write(text):
        (tmp_path / "page.md").write_text(text)
        return tmp_path / "page.md"

    return write


@pytest.mark.parametrize(
    ("shown", "printed", "matches"),
    [
        ("7.70\n", "7.70\n", True),
        ("7.70\n", "7,70\n", False),
        ("a ... c\n", "a b c\n", True),
        ("a ... c\n", "a \n c\n", False),
        ("a\n...\nd\n", "a\nb\nc\nd\n", True),
        ("a\n...\nd\n", "a\nd\n", True),
    ],
)
def test_only_three_dots_stand_for_other_text(shown, printed, matches):
    assert bool(output_pattern(shown).fullmatch(printed)) is matches


@pytest.mark.parametrize("block", ["$ echo a\nb", "$ echo a; echo b\na", "$ echo a; false\na"])
def test_other_output_or_a_failure_is_reported_with_its_line(terminal, page, block):
    with pytest.raises(AssertionError, match=r"page\.md:2"):
        Walkthrough(terminal).follow(page(f"```console\n{block}\n```\n"))


def test_only_queries_are_repeated(terminal, page):
    counting = page("```console\n$ echo x >> lines; grep -c x lines\n3\n```\n")
    with pytest.raises(AssertionError, match="printed:\n1\n"):
        Walkthrough(terminal).follow(counting)
    Walkthrough(terminal, queries=("echo",)).follow(counting)


def test_one_section_is_followed_with_its_indented_blocks(terminal, page):
    sections = page(
        "# A\n```console\n$ touch a\n```\n# B\n1. Do:\n\n  ```console\n  $ touch \\\n  b\n  ```\n"
    )
    Walkthrough(terminal).follow(sections, "B")
    assert [path.name for path in terminal.folder.iterdir()] == ["b"]
    with pytest.raises(AssertionError, match="no blocks under"):
        Walkthrough(terminal).follow(sections, "C")


def test_a_servers_line_is_matched_only_once(terminal, page):
    (log := terminal.folder / "log").write_text("started\n")
    reader = Walkthrough(terminal, deadline_s=0)
    reader.servers.append(RunningServer(terminal.start("echo up; exec sleep 60", until="up"), log))
    started = page("```console\nstarted\n```\n")
    reader.follow(started)
    with pytest.raises(AssertionError, match="did not print"):
        reader.follow(started)

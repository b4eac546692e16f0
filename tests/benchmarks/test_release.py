import pytest

from benchmarks.release import rewritten

OUTPUT = """progress
|  | ours | theirs | CPU |
|---|---|---|---|
| restart | 1 s | 7 s | 2 |
| create | 3 s | 2 s | 4 |

|  | ours |
|---|---|
| memory idle | 40 MB |
"""
PAGE = """<!-- measured on -->
Long ago.

<!-- measured: broker --rounds 3; rows: restart|memory; columns: ours|theirs -->

| old |
|---|
| 1 |

| kept |
|---|
"""


def test_a_page_gets_the_chosen_cells_and_keeps_its_other_tables():
    page = rewritten(PAGE, {"broker --rounds 3": OUTPUT}.get, "Today.")

    new = (
        "|  | ours | theirs |\n|---|---|---|\n| restart | 1 s | 7 s |\n| memory idle | 40 MB |  |\n"
    )
    assert page == PAGE.replace("Long ago.", "Today.").replace("| old |\n|---|\n| 1 |\n", new)
    assert rewritten(page, {"broker --rounds 3": OUTPUT}.get, "Today.") == page


@pytest.mark.parametrize(
    ("rows", "wanted"),
    [("B", "| get | 2 |\n"), (".: get", "| **A** |  |\n| get | 1 |\n| **B** |  |\n| get | 2 |\n")],
)
def test_rows_of_several_tables_are_told_apart_by_their_titles(rows, wanted):
    head, page = "|  | n |\n|---|---|\n", f"<!-- measured: broker; rows: {rows} -->\n"
    output = f"### A\n\n{head}| get | 1 |\n\n### B\n\n{head}| get | 2 |\n"
    assert rewritten(page, lambda _: output, "") == page + head + wanted


def test_a_comment_that_selects_nothing_is_an_error():
    with pytest.raises(ValueError, match="no row"):
        rewritten(PAGE, lambda _: "no table", "")

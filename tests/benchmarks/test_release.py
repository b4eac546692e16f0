import re
from xml.etree import ElementTree

import pytest

from benchmarks.chart import rates_chart
from benchmarks.figures import with_two_digits
from benchmarks.release import CHART_PATH, PAGE_PATH, chart_of, rewritten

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


@pytest.mark.parametrize(
    ("measured", "published"),
    [
        ("24.32", "24"),
        ("1.01", "1.0"),
        ("0.0483 s", "0.048 s"),
        ("399 MB", "400 MB"),
        ("1.27 k MB", "1,300 MB"),
        ("998 k rec/s", "1.0 M rec/s"),
        ("40.5 k†", "41 k†"),
        ("3.82 µs, 87.8 MB", "3.8 µs, 88 MB"),
    ],
)
def test_a_published_figure_has_two_digits(measured, published):
    assert with_two_digits(measured) == published


def test_the_numbers_that_name_a_row_are_not_rounded():
    comment, head = "<!-- measured: broker -->\n", "|  | partitions | MB |\n|---|---|---|\n"
    page = rewritten(comment, lambda _: head + "| 1024 B | 128 | 128 |\n", "")
    assert page == comment + head + "| 1024 B | 128 | 130 |\n"


def test_the_chart_prints_each_rate_and_says_which_job_a_peer_lacks():
    row = {"": "q4", "flowlog, 2 processes": "1.0 M", "Quix Streams": "", "Bytewax": "900"}

    panel = ElementTree.fromstring(rates_chart([row]))[-1]

    texts = [element.text for element in panel if element.text]
    assert texts == ["q4", "flowlog", "1.0 M", "Quix Streams", "lacks this job", "Bytewax", "900"]
    assert [bar.get("width") for bar in panel.iterfind("{*}rect")] == ["136", "1"]


def test_each_table_of_figures_has_a_command_that_measures_it():
    figures, _, _ = PAGE_PATH.read_text().partition("## Method")

    lines_above_tables = re.findall(r"(.+)\n\n\|", figures)

    assert [line for line in lines_above_tables if not line.startswith("<!-- measured: ")] == []


def test_the_chart_shows_the_published_rates():
    assert CHART_PATH.read_text() == chart_of(PAGE_PATH.read_text())

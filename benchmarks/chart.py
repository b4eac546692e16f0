"""The README's bar charts of the stream jobs, as one SVG with a panel for each job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from math import ceil
from typing import Final, NamedTuple

from benchmarks.figures import first_figure


class _Series(NamedTuple):
    heading: str
    label: str
    colour: str


_SERIES: Final = (
    _Series("flowlog, 2 processes", "flowlog", "#0072b2"),
    _Series("Flink SQL", "Flink SQL", "#e69f00"),
    _Series("Kafka Streams", "Kafka Streams", "#56b4e9"),
    _Series("Quix Streams", "Quix Streams", "#009e73"),
    _Series("Bytewax", "Bytewax", "#cc79a7"),
)
"""The columns that get a bar. The colours are from Okabe and Ito's palette for colour-blind readers."""
_MARGIN: Final = 20
_HEAD_HEIGHT: Final = 50
_PANELS_ACROSS: Final = 3
_PANEL_WIDTH: Final = 290
_TITLE_HEIGHT: Final = 20
_PANEL_GAP: Final = 16
_LABEL_WIDTH: Final = 92
_BAR_WIDTH_MAX: Final = 136
_BAR_PITCH: Final = 17


def rates_chart(rows: Sequence[Mapping[str, str]]) -> str:
    """The chart of a table of rates, whose column without a heading names the jobs.

    A framework without a column is left out. An empty cell is a job that the framework lacks.
    """
    series = [one for one in _SERIES if one.heading in rows[0]]
    panel_height = _TITLE_HEIGHT + _BAR_PITCH * len(series) + _PANEL_GAP
    width = _MARGIN + _PANEL_WIDTH * _PANELS_ACROSS
    height = _HEAD_HEIGHT + panel_height * ceil(len(rows) / _PANELS_ACROSS)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}"',
        f'height="{height}" font-family="sans-serif" font-size="12" fill="#0f172a" role="img">',
        "<title>Events a second in each stream job</title>",
        "<!-- benchmarks/release.py draws this from docs/benchmarks.md. -->",
        f'<rect width="{width}" height="{height}" rx="10" fill="#f8fafc"/>',
        f'<text x="{_MARGIN}" y="30"><tspan font-size="15" font-weight="bold">Events a second</tspan>',
        '<tspan dx="8">flowlog has two processes. Each job has its own scale.</tspan></text>',
    ]
    for index, row in enumerate(rows):
        down, across = divmod(index, _PANELS_ACROSS)
        left = _MARGIN + _PANEL_WIDTH * across
        top = _HEAD_HEIGHT + panel_height * down
        lines += [f'<g transform="translate({left} {top})">', *_panel(row, series), "</g>"]
    return "\n".join([*lines, "</svg>"]) + "\n"


def _panel(row: Mapping[str, str], series: Sequence[_Series]) -> Iterator[str]:
    yield f'<text y="12" font-weight="bold">{escape(row[""])}</text>'
    highest_rate = max(first_figure(row[one.heading] or "0") for one in series)
    for index, (heading, label, colour) in enumerate(series):
        top = _TITLE_HEIGHT + _BAR_PITCH * index
        baseline = top + 11
        yield f'<text y="{baseline}">{label}</text>'
        if cell := row[heading]:
            width = max(1, round(_BAR_WIDTH_MAX * first_figure(cell) / highest_rate))
            yield f'<rect x="{_LABEL_WIDTH}" y="{top}" width="{width}" height="13" fill="{colour}"/>'
            value = cell.removesuffix("†")  # The page explains that mark.
            yield f'<text x="{_LABEL_WIDTH + width + 5}" y="{baseline}">{escape(value)}</text>'
        else:
            yield f'<text x="{_LABEL_WIDTH}" y="{baseline}" font-style="italic">lacks this job</text>'

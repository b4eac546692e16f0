"""The README's bar chart of the stream jobs, as SVG."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from math import ceil
from typing import Final

from benchmarks.figures import first_figure

_COLOURS: Final = {
    "flowlog, 2 processes": "#1d4ed8",
    "Kafka Streams": "#94a3b8",
    "Flink SQL": "#d97706",
}
"""The columns that get a bar, by their headings."""
_RATE_STEP: Final = 200_000
_PLOT_LEFT: Final = 290
_PLOT_TOP: Final = 48
_PLOT_WIDTH: Final = 450
_JOB_HEIGHT: Final = 38


def rates_chart(rows: Sequence[Mapping[str, str]]) -> str:
    """The chart of a table of rates, whose column without a heading names the jobs."""
    highest_rate = max(first_figure(row[name]) for row in rows for name in _COLOURS)
    full_rate = ceil(highest_rate / _RATE_STEP) * _RATE_STEP
    bottom = _PLOT_TOP + _JOB_HEIGHT * len(rows)
    height = bottom + 34
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="780" viewBox="0 0 780 {height}"',
        f'height="{height}" font-family="sans-serif" font-size="13" fill="#0f172a" role="img">',
        "<title>Events a second in each stream job</title>",
        "<!-- benchmarks/release.py draws this from docs/benchmarks.md. -->",
        f'<rect width="780" height="{height}" rx="10" fill="#f8fafc"/>',
        *_legend(),
        *_axis(full_rate, bottom),
        *_bars(rows, full_rate),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _legend() -> Iterator[str]:
    yield '<text x="20" y="30" font-weight="bold">Events a second</text>'
    for index, (name, colour) in enumerate(_COLOURS.items()):
        left = _PLOT_LEFT + 180 * index
        yield f'<rect x="{left}" y="19" width="12" height="12" fill="{colour}"/>'
        yield f'<text x="{left + 18}" y="30">{name}</text>'


def _axis(full_rate: int, bottom: int) -> Iterator[str]:
    for rate in range(0, full_rate + 1, _RATE_STEP):
        left = _PLOT_LEFT + _PLOT_WIDTH * rate // full_rate
        yield f'<path d="M{left} {_PLOT_TOP}V{bottom}" stroke="#cbd5e1"/>'
        yield f'<text x="{left}" y="{bottom + 18}" text-anchor="middle">{rate:,}</text>'


def _bars(rows: Sequence[Mapping[str, str]], full_rate: int) -> Iterator[str]:
    for job_index, row in enumerate(rows):
        job_top = _PLOT_TOP + _JOB_HEIGHT * job_index
        job = escape(row[""])
        yield f'<text x="20" y="{job_top + 23}">{job}</text>'
        for index, (name, colour) in enumerate(_COLOURS.items()):
            top = job_top + 5 + 9 * index
            width = _PLOT_WIDTH * int(first_figure(row[name])) // full_rate
            yield f'<rect x="{_PLOT_LEFT}" y="{top}" width="{width}" height="8" fill="{colour}"/>'

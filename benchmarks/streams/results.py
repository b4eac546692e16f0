"""What was measured, by job and framework, and the table made of it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import median

from benchmarks import report
from benchmarks.streams.drain import Drained
from benchmarks.streams.frameworks import Framework, Peer
from benchmarks.streams.jobs import JOBS, RESTORE
from benchmarks.streams.warm_up import COMPILER_SHARE_LIMIT

UNSETTLED = "not settled in the warm-up"
RISING = "still rising"
_TOO_SHORT = "it compiled for a tenth of its time or more: raise --events"
_HEAD = (
    "job",
    "",
    "events/s",
    "rounds",
    "times the fastest peer",
    "CPU, µs an event",
    "of that, compiling",
    "broker's CPU",
    "memory",
    "notes",
)


@dataclass(slots=True)
class Row:
    """The rounds of one job in one framework."""

    job: str
    framework: Framework
    rounds: list[Drained] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def rates(self) -> list[float]:
        return [done.rate for done in self.rounds]

    @property
    def compiler_share(self) -> float:
        """The part of the CPU time that a JVM spent compiling."""
        return median(one.compiler_share for one in self.rounds) if self.rounds else 0.0

    @property
    def is_too_short(self) -> bool:
        """Whether its JVM spent a tenth of the CPU time compiling, or more."""
        return self.compiler_share >= COMPILER_SHARE_LIMIT

    def is_far_behind(self, rows: Sequence[Row]) -> bool:
        """Whether a row of the same side, flowlog or the peers, is 1.3 times as fast so far."""
        side = [row for row in rows if type(row.framework) is type(self.framework) and row.rounds]
        return bool(self.rounds) and any(median(row.rates) > 1.3 * max(self.rates) for row in side)


def label(framework: Framework) -> str:
    """A framework's name, with a peer's settings."""
    if isinstance(framework, Peer):
        unit = "processes" if framework.runs_processes else "threads"
        return f"{framework.name} ({unit}: {framework.thread_count})"
    return framework.name


def table(rows: Sequence[Row]) -> str:
    """A Markdown table of the medians."""
    peers = [row for row in rows if isinstance(row.framework, Peer) and row.rounds]
    return report.markdown(_HEAD, [_cells(row, peers) for row in rows])


def summaries(rows: Sequence[Row]) -> str:
    """The same figures with a column for each framework. † marks a peer that was not warm."""
    peers = [row for row in rows if isinstance(row.framework, Peer) and row.rounds]
    names = list(dict.fromkeys(row.framework.name for row in rows))
    titles = "Rates", "Ratios", "Costs", "Compiling"
    tables: dict[str, dict[str, dict[str, str]]] = {title: {} for title in titles}
    for row in (one for one in rows if one.rounds):
        job, _, rate, _, ratio, cpu, compiling, _, memory, _ = _cells(row, peers)
        mark = "†" if row.is_too_short or {UNSETTLED, RISING} & set(row.notes) else ""
        texts = rate + mark, ratio, f"{cpu} µs, {memory}", compiling
        for jobs, text in zip(tables.values(), texts, strict=True):
            jobs.setdefault(job, {})[row.framework.name] = text
    sections = []
    for title, jobs in tables.items():
        lines = [[job, *(own.get(name, "") for name in names)] for job, own in jobs.items()]
        sections.append(f"### {title}\n\n{report.markdown(['', *names], lines)}")
    return "\n\n".join([*sections, *_over_python_peers(rows)])


def _over_python_peers(rows: Sequence[Row]) -> Iterator[str]:
    """A table for each peer without a JVM: flowlog's rate over its rate, in the jobs that it ran."""
    rates = {(row.job, row.framework.name): median(row.rates) for row in rows if row.rounds}
    frameworks = {row.framework.name: row.framework for row in rows}
    ours = [name for name, one in frameworks.items() if not isinstance(one, Peer)]
    for peer in (one for one in frameworks.values() if isinstance(one, Peer) and not one.has_jit):
        lines = [
            [_title(job), *(_ratio(rates.get((job, own)), rate) for own in ours)]
            for (job, name), rate in rates.items()
            if name == peer.name
        ]
        if ours and lines:
            yield f"### Over {peer.name}\n\n{report.markdown(['', *ours], lines)}"


def _ratio(rate: float | None, peer_rate: float) -> str:
    return "" if rate is None else f"{rate / peer_rate:.2f}"


def _title(job: str) -> str:
    return "restore of a store, keys" if job == RESTORE else JOBS[job].title


def _cells(row: Row, peers: Sequence[Row]) -> list[str]:
    rivals, ratio = [median(peer.rates) for peer in peers if peer.job == row.job], ""
    if rivals and row.rounds and row not in peers:
        ratio = f"{median(row.rates) / max(rivals):.2f}"
    served = [one.server_cpu_s * 1e6 / one.count for one in row.rounds if one.server_cpu_s]
    return [
        _title(row.job),
        label(row.framework),
        report.median_text(row.rates),
        ", ".join(map(report.number, row.rates)),
        ratio,
        report.median_text([one.cpu_us for one in row.rounds]),
        f"{row.compiler_share:.1%}" if row.compiler_share else "",
        report.median_text(served),
        report.median_text([one.peak_mb for one in row.rounds if one.peak_mb], "MB"),
        "; ".join([*row.notes, *[_TOO_SHORT] * row.is_too_short]),
    ]

"""`Outcome`: what one fault has shown, and its row in the table."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

RESULTS_PROMISE_S, SINK_PROMISE_S = 45, 75
HEADER: Final = """\
| fault | results paused | sink paused | after healing | the producer waited | probes | doctor | verdict |
|---|---|---|---|---|---|---|---|"""


@dataclass
class Outcome:
    fault: str
    problems: list[str] = field(default_factory=list)
    """The broken promises. A long pause is not among them."""
    pauses_s: dict[str, float] = field(default_factory=dict)
    """The longest of each kind of result, among those that fell due before the fault ended."""
    later_pauses_s: dict[str, float] = field(default_factory=dict)
    """The same for those that fell due afterwards."""
    producer_wait_s: float = 0
    """The longest wait for an acknowledgement, which is no part of a pause."""
    stalled: list[str] = field(default_factory=list)
    """The kinds that had not resumed at the limit. Their pauses ended only with the fault."""
    probes: list[str] = field(default_factory=list)
    doctor: list[str] = field(default_factory=list)

    @property
    def is_slow(self) -> bool:
        pauses = *self.pauses_s.items(), *self.later_pauses_s.items()
        return any(_is_too_long(kind, pause_s) for kind, pause_s in pauses)

    def row(self) -> str:
        results = {kind: pause_s for kind, pause_s in self.pauses_s.items() if kind != "sink"}
        sink = {kind: pause_s for kind, pause_s in self.pauses_s.items() if kind == "sink"}
        cells = (
            f"`{self.fault}`",
            _longest(results, self.stalled),
            _longest(sink, self.stalled),
            _longest(self.later_pauses_s, []),
            f"{self.producer_wait_s:.0f} s",
            "; ".join(self.probes),
            ", ".join(self.doctor),
            "**failed**" if self.problems else "exact",
        )
        return f"| {' | '.join(cells)} |"


def _is_too_long(kind: str, pause_s: float) -> bool:
    return pause_s > (SINK_PROMISE_S if kind == "sink" else RESULTS_PROMISE_S)


def _longest(pauses_s: Mapping[str, float], stalled: list[str]) -> str:
    if not pauses_s:
        return "none was due"
    text = f"{'over ' * any(kind in stalled for kind in pauses_s)}{max(pauses_s.values()):.0f} s"
    return f"**{text}** (!)" if any(_is_too_long(*pause) for pause in pauses_s.items()) else text

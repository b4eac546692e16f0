"""Judges what a worker's probes have said since a fault began."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise

from tests.e2e.hosts.faults import Harm
from tests.e2e.hosts.reports import Probes

Changes = Sequence[tuple[float, Probes]]
"""The answers at the start of the fault, and then each change with the seconds since that start."""


def probe_problems(node: int, changes: Changes, harm: Harm) -> Iterator[str]:
    """What is wrong with the latest answers. It may still come right."""
    (_, first), (_, latest) = changes[0], changes[-1]
    if harm.stops_everything:
        if latest.tasks != first.tasks:
            yield f"worker {node} has not kept its tasks"
    elif node == harm.unready_worker:
        if latest.is_ready:
            yield f"worker {node} says that it is ready"
        if latest.tasks and harm.must_give_up_tasks:
            yield f"worker {node} has not given up its tasks"
    elif not latest.is_ready:
        yield f"worker {node} is not ready"


def liveness_problems(node: int, changes: Changes) -> Iterator[str]:
    """A restart does not mend the network, so a worker must never ask for one."""
    if not all(probes.is_alive for _, probes in changes):
        yield f"worker {node} has failed its liveness probe"


def describe_probes(node: int, changes: Changes) -> str:
    texts = [
        f"{probes} at {after_s:.0f} s"
        for (_, earlier), (after_s, probes) in pairwise(changes)
        if str(probes) != str(earlier)
    ]
    return f"worker {node}: {' → '.join(texts) or changes[0][1]}"

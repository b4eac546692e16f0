"""What apps compile to: the parts, their topics, and the code that runs on their records.

To write what is compiled now into the transcripts: FLOWLOG_REWRITE_TRANSCRIPTS=1 pytest tests/transcripts
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from flowlog.streams.topology.describe import describe
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology, Topology

from .topology_apps import APPS


@pytest.mark.parametrize("name", APPS)
def test_an_app_is_compiled_as_in_the_transcript(name: str) -> None:
    path = Path(__file__).parent / "topologies" / f"{name}.txt"
    compiled = "\n".join(told(APPS[name]().topology())) + "\n"
    if os.environ.get("FLOWLOG_REWRITE_TRANSCRIPTS"):
        path.write_text(compiled)
    assert compiled == path.read_text()


def told(topology: Topology) -> Iterator[str]:
    """All of it as text."""
    for sub_topology in topology.sub_topologies:
        yield f"sub-topology {sub_topology.number}"
        yield from _parts(sub_topology)
        yield ""
    yield "internal topics"
    for topic in topology.internal_topics:
        settings = " ".join(f"{key}={value}" for key, value in sorted(topic.config.items()))
        partitions = topic.partitions or f"as {' and '.join(topic.like)}"
        yield f"  {topic.name}, partitions: {partitions}; {settings}"
    yield f"external topics: {', '.join(topic.name for topic in topology.external_topics)}"
    yield "\nas `flowlog topology` has it"
    described = describe(topology)
    for part in described["sub_topologies"]:
        yield from (f"  {json.dumps(step)}" for step in part.pop("steps"))
        yield f"  {json.dumps(part)}"
    yield from (f"  {json.dumps(store)}" for store in described["stores"])


def _parts(sub_topology: SubTopology) -> Iterator[str]:
    for written in sub_topology.writes:
        yield (
            f"  writes {written.topic.name}, up to {written.delay_ms} ms behind,"
            f" for windows with {written.grace_ms} ms of grace"
        )
    for source in sub_topology.sources:
        how = " one by one" if source.is_one_by_one else ""
        yield f"  from {source.topic.name}{how}:"
        yield from _code(source.chain)
    for stage in sub_topology.stages:
        yield f"  from {stage.node.name}, {type(stage.node).__name__}:"
        yield from _code(stage.chain)


def _code(chain: OperatorChain | None) -> Iterator[str]:
    """Without the first line, whose parameters are those that stand in the code, and the last."""
    if chain is None:
        yield "    nothing follows"
        return
    steps = dict.fromkeys(node.name for node in chain.step_lines if node is not None)
    yield f"    # {', '.join(steps)}"
    yield from chain.source.splitlines()[1:-1]

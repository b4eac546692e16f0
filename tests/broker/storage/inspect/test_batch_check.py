"""Which sequences of offsets and leader epochs are findings."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from flowlog.broker.storage.inspect.batch_check import EpochCheck, OffsetCheck, check_content
from flowlog.broker.storage.inspect.findings import PartitionContext


def header(base_offset: int, **fields: int) -> Any:
    """The header of a batch of two records."""
    usual = {"last_offset_delta": 1, "record_count": 2, "max_timestamp_ms": 5, "attributes": 0}
    return SimpleNamespace(
        base_offset=base_offset,
        last_offset=base_offset + 1,
        next_offset=base_offset + 2,
        **usual | fields,
    )


@pytest.mark.parametrize(
    ("story", "is_compacted"),
    [
        ("s4 b4 b6 s8 b8", False),
        ("s0 b0 s3! b3 s4!", False),
        ("s0 b0 s3 b4 s5! b4!", True),
        ("s0 b9! b2 b2!", False),
        ("s0 b9! b11", False),
        ("s0 b9! s2 s9! b2!", False),
        ("s0 d0 b5 b8!", False),
        ("s0 d4 b3!", False),
        ("s0 d0 s5 b6!", False),
        ("s0 b0 f0 s9", False),
        ("s0 b2147483646", True),
        ("s0 b2147483647!", True),
    ],
)
def test_offsets_must_follow_each_other(story: str, is_compacted: bool) -> None:
    """s: a segment starts; b: a batch; d: a damaged batch; f: a segment vanished; !: a finding."""
    check = OffsetCheck(is_compacted=is_compacted)
    steps: dict[str, Any] = {
        "s": check.start_segment,
        "b": lambda at: check.on_batch(header(at), 0),
        "d": lambda at: check.on_damage(header(at)),
        "f": lambda _: check.forget(),
    }
    for word in story.split():
        assert bool(steps[word[0]](int(word[1:].rstrip("!")))) == word.endswith("!"), word


@pytest.mark.parametrize(
    ("count", "timestamp_ms", "is_finding"), [(1, -1, True), (0, 5, True), (0, -1, False)]
)
def test_only_a_salvage_leaves_out_records_of_an_uncompacted_log(
    count: int, timestamp_ms: int, is_finding: bool
) -> None:
    check = OffsetCheck(is_compacted=False)
    check.start_segment(0)
    assert (
        bool(check.on_batch(header(0, record_count=count, max_timestamp_ms=timestamp_ms), 0))
        == is_finding
    )


@pytest.mark.parametrize(
    ("fields", "is_finding"),
    [
        ({"record_count": 0, "attributes": 12}, False),
        ({"record_count": 3}, True),
        ({"record_count": -1}, True),
        ({"record_count": 0, "last_offset_delta": -1}, True),
        ({"attributes": 5}, True),
    ],
)
def test_a_header_must_be_possible(fields: dict[str, int], is_finding: bool) -> None:
    batch: Any = SimpleNamespace(header=header(0, **fields), crc_ok=True)
    assert bool(check_content(batch, batch, decode_records=False)) == is_finding


@pytest.mark.parametrize(
    ("checkpoint", "known", "epochs", "checkpoint_findings"),
    [
        (None, {}, "2 1! 1! 2", 0),
        ({1: 0, 2: 2, 3: 4}, {}, "1 2", 0),
        ({1: 0, 3: 5}, {}, "1 1", 1),
        ({1: 0}, {}, "1 2! 2 3!", 0),
        ({1: 0}, {"is_in_use": True}, "1 2", 0),
        ({1: 0, 2: 4}, {"is_in_use": True}, "1 2!", 0),
        ({1: 0, 2: 3}, {}, "1 1!", 1),
        ({1: 0, 2: 3}, {"is_compacted": True}, "1 1!", 0),
        ({1: 0, 2: 3}, {}, "1 2!", 1),
        ({1: 3}, {}, "0 1", 0),
        ({1: 3}, {"log_start_offset": 3}, "0 1", 0),
        ({1: 3}, {"log_start_offset": 2}, "0 1!", 1),
        ({1: 2}, {}, "2!", 0),
        ({1: 0}, {}, "0! 1", 1),
    ],
)
def test_epochs_must_match_the_checkpoint(
    checkpoint: dict[int, int] | None, known: dict[str, Any], epochs: str, checkpoint_findings: int
) -> None:
    check = EpochCheck(list(checkpoint.items()) if checkpoint else None, PartitionContext(**known))
    words = epochs.split()
    for n, word in enumerate(words):
        assert bool(check.on_batch(header(2 * n, leader_epoch=int(word[0])))) == word.endswith("!")
    assert len(list(check.finish(2 * len(words)))) == checkpoint_findings

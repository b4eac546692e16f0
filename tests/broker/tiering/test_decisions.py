"""Which remote entries a log takes for its own."""

from __future__ import annotations

import pytest

from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.tiering import decisions
from flowlog.broker.tiering.decisions import LocalLog
from flowlog.broker.tiering.head import Entry, Head

CRC = 7


def entry(start: int, end: int, epoch: int = 0) -> Entry:
    return Entry(f"{start}-{epoch}", start, end, 100, 1, 1, ((epoch, start),), CRC)


def local(start: int, end: int, *later_epochs: tuple[int, int], differs_from: int = 99) -> LocalLog:
    def crc_at(offset: int) -> int | None:
        return None if offset < start else CRC + (offset >= differs_from)

    return LocalLog(0, start, end, LeaderEpochCache([(0, 0), *later_epochs]), crc_at)


ENTRIES = entry(0, 10), entry(10, 20), entry(20, 30)


@pytest.mark.parametrize(
    ("log", "end_offset"),
    [
        pytest.param(local(0, 40), 30, id="the same records"),
        pytest.param(local(30, 30), 30, id="nothing local"),
        pytest.param(local(0, 29), 20, id="a shorter log"),
        pytest.param(local(0, 40, (1, 19)), 10, id="another leader"),
        pytest.param(local(0, 40, differs_from=15), 10, id="an epoch used twice"),
        pytest.param(local(0, 40, (1, 5)), -1, id="nothing shared"),
    ],
)
def test_only_a_logs_own_records_count_as_copied(log: LocalLog, end_offset: int) -> None:
    assert decisions.copied_end(Head(entries=ENTRIES), log) == end_offset


@pytest.mark.parametrize(("start_offset", "continues"), [(10, True), (9, False)])
def test_deleted_records_cannot_contradict_a_log(start_offset: int, continues: bool) -> None:
    log = LocalLog(start_offset, start_offset, 40, LeaderEpochCache([(1, 0)]), lambda _: CRC)
    assert log.continues(entry(0, 10, epoch=0)) is continues


def test_nothing_counts_as_copied_if_the_head_begins_after_the_log() -> None:
    assert decisions.copied_end(Head(entries=ENTRIES[1:]), local(0, 40)) == -1


@pytest.mark.parametrize(("stable", "offsets"), [(35, range(30, 35)), (34, range(0))])
def test_an_upload_ends_at_or_below_the_last_stable_offset(stable: int, offsets: range) -> None:
    head, ends = Head(entries=ENTRIES), [25, 35, 45]
    assert (
        decisions.next_upload(head, ends, log_start_offset=0, last_stable_offset=stable) == offsets
    )


@pytest.mark.parametrize(
    ("limit", "size_mb", "age_ms", "rolls"),
    [
        (10**8, 101, 0, True),
        (10**8, 99, 0, False),
        (1, 1, 0, False),
        (-2, 999, 0, False),
        (-2, 1, 51, True),
    ],
)
def test_local_retention_closes_a_segment(
    limit: int, size_mb: int, age_ms: int, rolls: bool
) -> None:
    config = LogConfig(local_retention_bytes=limit, local_retention_ms=50).local
    size_bytes = size_mb * 10**6
    assert (
        decisions.rolls_early(config, size_bytes=size_bytes, age_ms=age_ms, is_oldest=True) is rolls
    )


def test_a_diverged_entry_still_serves_the_shared_offsets_that_are_not_local() -> None:
    log = local(13, 40, (1, 15))
    entries, aside = decisions.reconcile(ENTRIES, [], log, deleted_below=0, producers=b"at 13")
    assert [(one.end_offset, one.producers) for one in entries] == [(10, None), (13, b"at 13")]
    assert aside == list(ENTRIES[1:])


def test_entries_come_back_when_their_replica_leads_again() -> None:
    other = entry(10, 25, epoch=1)
    fitted = decisions.reconcile(
        [ENTRIES[0], other], ENTRIES[1:], local(30, 35), deleted_below=0, producers=b""
    )
    assert fitted == (list(ENTRIES), [other])


@pytest.mark.parametrize(("deleted_below", "missing"), [(0, range(10, 20)), (20, range(0))])
def test_a_gap_moves_the_start_only_after_a_deletion(deleted_below: int, missing: range) -> None:
    log = local(20, 25)
    fitted = decisions.reconcile(ENTRIES[:1], [], log, deleted_below=deleted_below, producers=b"")
    head = Head(entries=tuple(fitted.entries), deleted_below=deleted_below)
    assert decisions.missing(head, log) == missing
    assert decisions.available_from(head, log) == deleted_below

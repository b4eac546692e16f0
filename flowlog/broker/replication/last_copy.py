"""Replication: decides whether records that the leader lacks may have been acknowledged.

If so, a replica must keep them when it truncates: they may be the last copy. It does no I/O.

A replica's high watermark proves that records were committed, but not that others were not: it
lags, and after a crash it is a minute old. The proof of that is in the elections. A leader from the
ISR or the eligible leader replicas (ELR) has every committed record, so what such leaders lack was
never committed.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.broker.controller.image import PartitionImage
from flowlog.broker.storage.epoch_cache import LeaderEpochCache

Epochs = Sequence[tuple[int, int]]
"""Leader epochs and their start offsets."""


def shared_end(epochs: Epochs, end_offset: int, *, leader_epoch: int, leader_end: int) -> int:
    """Where a log departs from the leader's at the latest, if `leader_epoch` ends at `leader_end`."""
    _, own_end = LeaderEpochCache(epochs).end_offset_for(leader_epoch, end_offset)
    return max(0, min(own_end, leader_end, end_offset))


def may_be_acknowledged(
    partition: PartitionImage, epochs: Epochs, lacked: range, *, high_watermark: int
) -> bool:
    """Whether a record at one of the offsets `lacked` may have been committed."""
    if not lacked:
        return False
    epoch_of = LeaderEpochCache(epochs).epoch_for_offset
    return (
        lacked[0] < high_watermark
        or epoch_of(lacked[0]) < partition.unclean_epoch
        # The leader lacks records of its own epoch, or the metadata has gone back.
        or epoch_of(lacked[-1]) >= partition.leader_epoch
    )


def proven_committed(high_watermark: int, *, leader_end: int, is_compacted: bool) -> int:
    """The high watermark to judge by, if the leader's last shared epoch ends at `leader_end`.

    A leader that was rebuilt from a compacted log does not know the epochs whose records were all
    removed. A replica then truncates records that were replaced, and not lost.
    """
    return 0 if is_compacted and high_watermark <= leader_end else high_watermark

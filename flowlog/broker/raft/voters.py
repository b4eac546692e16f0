"""`VoterHistory`: the voter sets recorded in the metadata log. Pure.

A voters record takes effect when it is appended; if it is truncated, the previous one applies
again. A log without any uses the static list from the settings. Source: KIP-853; VoterSetHistory in
apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from flowlog.broker.controller.control_records import Voter

from .machine import Key, VoterList


class VotersRecord(NamedTuple):
    """A voters record in the log; `end_offset` is the offset after it."""

    end_offset: int
    voters: tuple[Voter, ...]

    @property
    def keys(self) -> tuple[Key, ...]:
        return tuple(Key(voter.node_id, voter.directory_id) for voter in self.voters)


class VoterHistory:
    """The voters records in the log, oldest first; a snapshot stands for those before its end."""

    def __init__(self, fixed: Iterable[Key]) -> None:
        self._fixed = tuple(fixed)
        self._records: list[VotersRecord] = []

    @property
    def voters(self) -> tuple[Voter, ...]:
        """The voters in the last record; empty while the static list applies."""
        return self._records[-1].voters if self._records else ()

    @property
    def latest(self) -> VoterList:
        """The current voter set, for `RaftMachine`."""
        if not self._records:
            return VoterList(self._fixed)
        former = self._records[-2].keys if len(self._records) > 1 else self._fixed
        return VoterList(self._records[-1].keys, self._records[-1].end_offset, former)

    def at(self, end_offset: int) -> tuple[Voter, ...]:
        """As `voters`, if the log ended here."""
        known = [record.voters for record in self._records if record.end_offset <= end_offset]
        return known[-1] if known else ()

    def begin(self, end_offset: int, voters: Sequence[Voter]) -> None:
        """Reset to a snapshot's voters; it is committed, so earlier voters are not needed."""
        self._records = [VotersRecord(end_offset, tuple(voters))] if voters else []
        if voters:
            self._fixed = ()

    def append(self, end_offset: int, voters: Sequence[Voter]) -> None:
        """A record was appended."""
        assert not self._records or end_offset >= self._records[-1].end_offset, (
            "voters records are appended in order"
        )
        self._records.append(VotersRecord(end_offset, tuple(voters)))

    def truncate_to(self, end_offset: int) -> None:
        """Records from this offset on are gone."""
        while self._records and self._records[-1].end_offset > end_offset:
            self._records.pop()

    def forget_before(self, start_offset: int) -> None:
        """Drop the records before the new log start, except the last, which still applies."""
        while len(self._records) > 1 and self._records[1].end_offset <= start_offset:
            del self._records[0]

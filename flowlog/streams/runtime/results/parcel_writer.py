"""Sends the rows that a task has for the views' task, as one parcel for each commit; see `parcels`."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from flowlog.streams.operators.gathering.parcels import PART_BYTES, Load, Part, pack, pack_rows
from flowlog.streams.ports import OutRow, Refused, Sender
from flowlog.streams.topology.graph.topics import Channel


class _Piece(NamedTuple):
    """Consecutive rows of a channel, and their encoding."""

    channel: str
    rows: list[OutRow]
    encoded: msgspec.Raw

    @classmethod
    def of(cls, channel: str, rows: list[OutRow]) -> _Piece:
        return cls(channel, rows, pack_rows(rows))


class ParcelWriter:
    """The writer that packs the rows of one task's channels into records of the gather topic."""

    def __init__(
        self,
        channels: Iterable[Channel],
        writer: str,
        topic_ids: Mapping[str, str],
        *,
        has_transactions: bool,
    ) -> None:
        """`writer`: a name that no other task has."""
        self.channels = {channel.name: channel for channel in channels}
        self.topic = next(iter(self.channels.values())).carrier.name
        self.has_transactions = has_transactions
        """Without them, a crash could cut a parcel short. So each part is a parcel of its own then."""
        self._key, self._topic_ids = writer.encode(), topic_ids
        self._part_bytes = PART_BYTES

    def send(
        self, sender: Sender, rows: Mapping[str, list[OutRow]]
    ) -> Iterator[tuple[str, Refused]]:
        """Send the rows of these channels as one parcel. Yields those that are too large for the topic."""
        left = deque(_Piece.of(channel, channel_rows) for channel, channel_rows in rows.items())
        is_ended = False
        while not is_ended:
            pieces = self._next_pieces(left)
            record = self._record(pieces, is_last=not (left and self.has_transactions))
            refusals = sender.send(self.topic, [record], 0)
            if not refusals:
                is_ended = not left
            elif not pieces:
                raise refusals[0][0]
            elif len(pieces) == len(pieces[0].rows) == 1:
                yield pieces[0].channel, (refusals[0][0], pieces[0].rows[0])
            else:  # The topic has a lower limit than usual.
                self._part_bytes = sum(len(piece.encoded) for piece in pieces) // 2
                left.extendleft(reversed(pieces))

    def _next_pieces(self, left: deque[_Piece]) -> list[_Piece]:
        """Take as many rows as fit into a part."""
        pieces: list[_Piece] = []
        free_bytes = self._part_bytes
        while left:
            if len(left[0].encoded) > self._part_bytes and len(left[0].rows) > 1:
                left.extendleft(reversed(self._split(left.popleft())))
            elif pieces and len(left[0].encoded) > free_bytes:
                break
            else:
                free_bytes -= len(left[0].encoded)
                pieces.append(left.popleft())
        return pieces

    def _split(self, piece: _Piece) -> list[_Piece]:
        """Pieces that fill about nine tenths of a part each, if the rows are of one size."""
        channel, rows, encoded = piece
        count = max(1, len(rows) * self._part_bytes * 9 // (len(encoded) * 10))
        return [_Piece.of(channel, rows[at : at + count]) for at in range(0, len(rows), count)]

    def _record(self, pieces: list[_Piece], *, is_last: bool) -> OutRow:
        loads = []
        for piece in pieces:
            changelog = self.channels[piece.channel].changelog
            loads.append(
                Load(piece.channel, changelog, self._topic_ids.get(changelog, ""), piece.encoded)
            )
        time_ms = max([1, *(piece.rows[-1][2] for piece in pieces)])
        return self._key, pack(Part(is_last, loads)), time_ms, None, None

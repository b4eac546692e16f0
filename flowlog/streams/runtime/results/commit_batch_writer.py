"""Sends the rows that a task has for the views' task, as one batch for each commit; see `commit_batches`."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flowlog.streams.log_positions import LogPosition
from flowlog.streams.operators.gathering.commit_batches import (
    PART_BYTES,
    InputOffset,
    Load,
    Part,
    Run,
    pack,
    pack_rows,
)
from flowlog.streams.ports import OUT_TIMESTAMP, OutRow, Refused, Sender
from flowlog.streams.topology.graph.topics import Exchange


class Origin(NamedTuple):
    """The records of a source that a row was made of; see `Run`."""

    position: LogPosition | None
    keys: tuple[int, ...] | None


UNKNOWN_ORIGIN: Final = Origin(None, None)
"""That of a row which a job has made, such as an erasure."""


class _Piece(NamedTuple):
    """Consecutive rows of an exchange, and their encoding. `origins` has one for each row, or none."""

    exchange: str
    rows: list[OutRow]
    encoded: msgspec.Raw
    origins: list[Origin]

    @classmethod
    def of(cls, exchange: str, rows: list[OutRow], origins: list[Origin]) -> _Piece:
        return cls(exchange, rows, pack_rows(rows), origins)

    @property
    def runs(self) -> tuple[Run, ...]:
        return tuple(Run(*origin, len(list(same))) for origin, same in groupby(self.origins))


class CommitBatchWriter:
    """The writer that packs the rows of one task's exchanges into records of the gather topic."""

    def __init__(
        self,
        exchanges: Iterable[Exchange],
        writer: str,
        topic_ids: Mapping[str, str],
        *,
        has_transactions: bool,
    ) -> None:
        """`writer`: a name that no other task has."""
        self.exchanges = {exchange.name: exchange for exchange in exchanges}
        self.topic = next(iter(self.exchanges.values())).carrier.name
        self.has_transactions = has_transactions
        """Without them, a crash could cut a commit batch short. So each part is a batch of its own then."""
        self._key = writer.encode()
        self._topic_ids = topic_ids
        self._part_bytes = PART_BYTES
        self.sources: dict[str, tuple[str, int]] = {}
        """By exchange, the topic and the partition of its rows, if those may have positions."""
        self.offsets: tuple[InputOffset, ...] = ()
        """For the next commit batch, which is then sent even without rows."""
        self._origins: dict[str, list[Origin]] = {}

    def note_origin(self, exchange: str, row_count: int, origin: Origin) -> None:
        """Give this origin to those of an exchange's first so many rows that have none yet."""
        origins = self._origins.setdefault(exchange, [])
        origins += [origin] * (row_count - len(origins))

    def send(
        self, sender: Sender, rows: Mapping[str, list[OutRow]]
    ) -> Iterator[tuple[str, Refused]]:
        """Send the rows of these exchanges as one commit batch. Yields those that are too large for the topic."""
        left = deque(piece for item in rows.items() for piece in self._pieces_of(*item))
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
                yield pieces[0].exchange, (refusals[0][0], pieces[0].rows[0])
            else:  # The topic has a lower limit than usual.
                self._part_bytes = sum(len(piece.encoded) for piece in pieces) // 2
                left.extendleft(reversed(pieces))
        self.offsets = ()

    def _pieces_of(self, exchange: str, rows: list[OutRow]) -> Iterator[_Piece]:
        """An exchange's rows. Those with and without a position are in separate pieces."""
        if exchange not in self.sources:
            yield _Piece.of(exchange, rows, [])
            return
        self.note_origin(exchange, len(rows), UNKNOWN_ORIGIN)
        begin = 0
        for _, same in groupby(self._origins.pop(exchange), lambda origin: origin.position is None):
            origins = list(same)
            yield _Piece.of(exchange, rows[begin : begin + len(origins)], origins)
            begin += len(origins)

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
        exchange, rows, encoded, origins = piece
        count = max(1, len(rows) * self._part_bytes * 9 // (len(encoded) * 10))
        return [
            _Piece.of(exchange, rows[at : at + count], origins[at : at + count])
            for at in range(0, len(rows), count)
        ]

    def _record(self, pieces: list[_Piece], *, is_last: bool) -> OutRow:
        loads = []
        for piece in pieces:
            changelog = self.exchanges[piece.exchange].changelog
            load = Load(
                piece.exchange, changelog, self._topic_ids.get(changelog, ""), piece.encoded
            )
            if piece.origins:
                topic, partition = self.sources[piece.exchange]
                load = replace(load, topic=topic, partition=partition, runs=piece.runs)
            loads.append(load)
        time_ms = max([1, *(piece.rows[-1][OUT_TIMESTAMP] for piece in pieces)])
        part = Part(is_last, loads, self.offsets if is_last else ())
        return self._key, pack(part), time_ms, None, None

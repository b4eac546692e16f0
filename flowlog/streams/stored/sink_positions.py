"""How far a sink has come, as its target and its consumer group store it.

A sink's *target* is the table, file or other system that it writes to.

A target stores one number for each partition, its *position*: an offset of the sink's topic, plus
`GENERATION_SIZE` for each `flowlog sink resync` or replay of dead letters. So a position never goes
back, even when the offset does. See docs/decisions/0055-connectors.md.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from flowlog.client.topics import ids_differ
from flowlog.migrations.commits import migrate_sink_commit

GENERATION_SIZE: Final = 10**13
CHECKPOINTS_PER_KEEP: Final = 16
_OFFSET_BITS: Final = 23
_OF_TOPIC: Final = "topic "


class SinkCommit(msgspec.Struct, frozen=True, omit_defaults=True):
    """The offset that a sink's group has for a partition, with its metadata.

    position: the target's at that time, if it had one. Only transaction markers and aborted records
        lie between that position and `offset`.
    claimed: no record from this offset on was given to the target; None if that is unknown. A claim
        is committed before the write, so a target beyond it has records that the cluster has lost.
    checksum: of the record before `claimed`; 0 if it is unknown.
    checkpoints: pairs of a time in seconds and an offset below which all was written by then.
    is_placeholder: the group had no offset. This one only shows the lag, and says nothing of the target.
    letters_end: no record from this offset on has a dead letter. It is committed before the letter.
    """

    offset: int = 0
    position: int | None = None
    generation: int = 0
    claimed: int | None = None
    checksum: int = 0
    checkpoints: tuple[tuple[int, int], ...] = ()
    is_placeholder: bool = False
    letters_end: int = 0

    def encode(self, topic_id: str) -> str:
        """The metadata. It ends with the topic's id."""
        return f"{msgspec.json.encode(replace(self, offset=0)).decode()} {_OF_TOPIC}{topic_id}"

    @classmethod
    def decode(cls, offset: int, metadata: str | None, topic_id: str) -> SinkCommit | None:
        """Decode a group's commit.

        None if there is no offset, or if it belongs to an earlier topic of the same name.
        """
        text, _, of_id = (metadata or "").partition(_OF_TOPIC)
        if offset < 0 or (of_id and ids_differ(of_id, topic_id)):
            return None
        if not text.startswith("{"):
            text = migrate_sink_commit(text, offset)
        with suppress(msgspec.DecodeError):
            return replace(msgspec.json.decode(text, type=cls), offset=offset)
        return cls(offset)

    @property
    def written_offset(self) -> int:
        """The offset from which the target would go on."""
        return self.offset if self.position is None else self.position % GENERATION_SIZE

    def with_checkpoint(self, now_s: int, keep_s: float) -> SinkCommit:
        """Add a checkpoint if one is due, and drop those that are no longer needed."""
        points = self.checkpoints
        last_s, last_offset = points[-1] if points else (0, 0)
        if self.written_offset > last_offset and now_s - last_s >= keep_s / CHECKPOINTS_PER_KEEP:
            points = (*points, (now_s, self.written_offset))
        expired_count = sum(at_s <= now_s - keep_s for at_s, _ in points)
        return replace(self, checkpoints=points[max(0, expired_count - 1) :])

    def expired_offset(self, now_s: int, keep_s: float) -> int:
        """The records below this offset were written to the target at least `keep_s` ago."""
        expired = (offset for at_s, offset in self.checkpoints if at_s <= now_s - keep_s)
        return min(self.written_offset, max(expired, default=0))


def position_of(generation: int, offset: int) -> int:
    return generation * GENERATION_SIZE + offset


def checksum_of(message: Any) -> int:
    """63 bits that tell a record from another one at the same offset, and name that offset."""
    digest = blake2b(b"%d %a " % (message.timestamp()[1], message.key()), digest_size=5)
    digest.update(message.value() or b"")
    next_offset: int = message.offset() + 1
    return int.from_bytes(digest.digest()) << _OFFSET_BITS | next_offset % (1 << _OFFSET_BITS)


def is_checksum_for(checksum: int, next_offset: int) -> bool:
    """Whether the checksum is that of the record before `next_offset`.

    False if there is none, or if the position has moved without it.
    """
    return bool(checksum) and (checksum - next_offset) % (1 << _OFFSET_BITS) == 0

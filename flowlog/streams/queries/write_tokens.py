"""The token of a write: a text that names its record, so that a read in any process can wait for it.

**Boundary:** programs keep tokens, and pass them to other processes.

`r~orders~3~17~5f0c21aa` is the record at offset 17 of partition 3 of the topic `orders`, whose id has that
checksum. The token of a command's outcome begins with `c`. Neither a topic's name nor a scan's cursor has a `~`.
"""

from __future__ import annotations

import re
import zlib
from typing import Final, NamedTuple, Protocol

from flowlog.errors import ConfigError

_TOKEN: Final = re.compile(
    r"([cr])~([\w.-]{1,249})~(\d{1,9})~(-1|\d{1,18})~([0-9a-f]{8}|)", re.ASCII
)
_HINT: Final = "pass what send or execute has returned, or its .token unchanged"


class HasToken(Protocol):
    """The result of `send` or `execute`."""

    @property
    def token(self) -> str: ...


After = HasToken | str | None
"""The `after=` of a read."""


class Write(NamedTuple):
    """The record that a token names.

    offset: -1 if it is not known. The partition's end then stands for it.
    topic_checksum: see `checksum_of`.
    is_decided: it is a command that this partition's task has answered, and not copied to another.
    """

    topic: str
    partition: int
    offset: int
    topic_checksum: str = ""
    is_decided: bool = False

    @property
    def token(self) -> str:
        kind = "c" if self.is_decided else "r"
        return f"{kind}~{self.topic}~{self.partition}~{self.offset}~{self.topic_checksum}"


def checksum_of(topic_id: str) -> str:
    """A short form of a topic's id; "" for an unknown one, which is empty or zero in base 64."""
    return f"{zlib.crc32(topic_id.encode()):08x}" if topic_id.strip("A") else ""


def is_token(after: object) -> bool:
    """Whether an `after=` is meant as a write, and not as a cursor."""
    return "~" in after if isinstance(after, str) else after is not None


def write_of(after: HasToken | str) -> Write:
    """The write that an `after=` names.

    Raises:
        ConfigError: it names none.
    """
    text = after if isinstance(after, str) else getattr(after, "token", None)
    if not (isinstance(text, str) and (match := _TOKEN.fullmatch(text))):
        raise ConfigError(f"after={after!r:.300} is not the token of a write", hint=_HINT)
    kind, topic, partition, offset, checksum = match.groups()
    return Write(topic, int(partition), int(offset), checksum, kind == "c")


def foreign_write_error(write: Write, reason: str) -> ConfigError:
    """The error for a token whose record is not in this cluster."""
    return ConfigError(
        f"after={write.token} names no write in this cluster: {reason}",
        hint="the token may be of another cluster, or of a topic that was deleted since",
    )

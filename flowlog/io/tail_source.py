"""`fl.io.tail`: its arguments, and how a line becomes a record."""

from __future__ import annotations

import codecs
import os
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Final, Literal, TypedDict, TypeVar, Unpack, overload

from flowlog.base.text_files import check_encoding
from flowlog.base.text_values import parse_size
from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import Chunk, Source, SourceInfo, SourceRun
from flowlog.streams.records import Rec
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import json_serde

from .decimals import finite_decoder
from .files_pattern import FilePattern
from .tail_reading import Follower, Following

V = TypeVar("V")

_CONTINUED: Final = [("continued", b"true")]
_LINE_MIN_BYTES: Final = 16


class TailOptions(TypedDict, total=False):
    """The options of `tail`."""

    start: Literal["earliest", "latest"]
    encoding: str
    max_line: str | int


@overload
def tail(pattern: str | os.PathLike[str], **options: Unpack[TailOptions]) -> Source[str, str]: ...
@overload
def tail(
    pattern: str | os.PathLike[str], *, value: type[V] | Serde[V], **options: Unpack[TailOptions]
) -> Source[str, V]: ...
def tail(
    pattern: str | os.PathLike[str], *, value: Any = str, **options: Unpack[TailOptions]
) -> Source[str, Any]:
    """A source of the lines of growing logs, through rotation. The key is the log's path.

    The one worker that reads it must see the files.

    Args:
        pattern: a file, a folder, or a pattern such as `/var/log/shop/*.log`.
        value: `str`, `bytes`, or a class if each line is JSON.
        options: `start="latest"` leaves out what the logs hold at the first start. `encoding` is UTF-8
            unless given. A line longer than `max_line` ("200kB") comes in pieces, and all but the last
            have the header `continued`.

    Raises:
        ConfigError: an argument is not valid.
    """
    if unknown := options.keys() - TailOptions.__optional_keys__:
        raise ConfigError(
            f"fl.io.tail has no option {min(unknown)!r}", hint="it has encoding, max_line, start"
        )
    start, max_bytes = (
        options.get("start", "earliest"),
        parse_size(str(options.get("max_line", "200kB"))),
    )
    if start not in ("earliest", "latest"):
        raise ConfigError(f"start is {start!r}", hint='give "earliest" or "latest"')
    if max_bytes < _LINE_MIN_BYTES:
        raise ConfigError(f"max_line is below {_LINE_MIN_BYTES} bytes")
    following = Following(
        pattern=FilePattern(pattern),
        record_of=_record_maker(value, check_encoding(options.get("encoding", "utf-8"))),
        max_line_bytes=max_bytes,
        starts_at_end=start == "latest",
    )
    info = SourceInfo(
        is_endless=True,
        description=following.pattern.text,
        value=value,
        key=str,
        checks_values=True,
    )
    return _TailSource(info, following)


@dataclass(frozen=True, slots=True)
class _TailSource:
    info: SourceInfo
    following: Following

    def read(self, run: SourceRun) -> Generator[Chunk[str, Any], None, None]:
        return Follower(self.following, run).chunks()


def _record_maker(value: Any, encoding: str) -> Callable[[str, bytes, bool], Any]:
    if "\n".encode(encoding) != b"\n":
        raise ConfigError(f"fl.io.tail cannot follow {encoding}, whose line end is not one byte")
    value_type = value.type if isinstance(value, Serde) else value
    decode = None if value_type in (str, bytes) else finite_decoder(json_serde(value_type))

    def record_of(log: str, line: bytes, is_cut: bool) -> Rec[str, Any] | None:
        headers = _CONTINUED if is_cut else None
        if value_type is bytes:
            return Rec(line, log, None, headers)
        line = line.removeprefix(codecs.BOM_UTF8)
        if decode is None:
            return Rec(line.decode(encoding, "backslashreplace"), log, None, headers)
        if is_cut:
            raise ValueError("the line is longer than max_line")
        return (
            Rec(decode(line.decode(encoding).encode()), log, None, None) if line.strip() else None
        )

    return record_of

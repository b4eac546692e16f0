"""`fl.io.tail`: its arguments, and how a line becomes a record."""

from __future__ import annotations

import codecs
import os
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Literal, TypedDict, Unpack, overload

from flowlog.base.text_files import check_encoding
from flowlog.base.text_values import parse_size
from flowlog.errors import ConfigError
from flowlog.io.reading.decimals import finite_decoder
from flowlog.io.reading.file_pattern import FilePattern, path_text
from flowlog.io.reading.text_rows import line_text
from flowlog.streams.connectors.protocols import Chunk, Diagnosis, Source, SourceInfo, SourceRun
from flowlog.streams.records import Rec
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import json_serde

from .files import FileMovedError, UnreadableLogError, read_block
from .reading import Follower, Following
from .search import LogSearch

_CONTINUED: Final = [("continued", b"true")]
_LINE_MIN_BYTES: Final = 16
_DIAGNOSED_BYTES: Final = 2**16


class TailOptions(TypedDict, total=False):
    """The options of `tail`."""

    start: Literal["earliest", "latest"]
    rotated: str | os.PathLike[str]
    encoding: str
    max_line: str | int


@overload
def tail(pattern: str | os.PathLike[str], **options: Unpack[TailOptions]) -> Source[str, str]: ...
@overload
def tail[V](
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
            have the header `continued`. `rotated` is a pattern for rotated files that are not in or
            directly below the log's folder, or are not named after the log.

    Raises:
        ConfigError: an argument is not valid.
    """
    if unknown := options.keys() - TailOptions.__optional_keys__:
        raise ConfigError(
            f"fl.io.tail has no option {min(unknown)!r}",
            hint="it has encoding, max_line, rotated, start",
        )
    start = options.get("start", "earliest")
    max_bytes = parse_size(str(options.get("max_line", "200kB")))
    if start not in ("earliest", "latest"):
        raise ConfigError(f"start is {start!r}", hint='give "earliest" or "latest"')
    if max_bytes < _LINE_MIN_BYTES:
        raise ConfigError(f"max_line is below {_LINE_MIN_BYTES} bytes")
    rotated = options.get("rotated")
    following = Following(
        pattern=FilePattern(pattern),
        rotated=None if rotated is None else FilePattern(rotated, may_be_empty=True),
        record_of=_record_maker(value, check_encoding(options.get("encoding", "utf-8"))),
        max_line_bytes=max_bytes,
        starts_at_end=start == "latest",
    )
    info = SourceInfo(
        is_endless=True,
        has_backlog=True,
        description=following.pattern.text,
        value=value,
        key=str,
        checks_values=True,
    )
    return _TailSource(info, following)


@dataclass(frozen=True, slots=True)
class _TailSource:
    """The source that `tail` returns."""

    info: SourceInfo
    following: Following

    def read(self, run: SourceRun) -> Generator[Chunk[str, Any]]:
        return Follower(self.following, run).chunks()

    def diagnose(self, run: SourceRun) -> Iterator[Diagnosis]:
        """Check that the logs and their rotated files open, and that each log's first lines fit."""
        following = self.following
        readable = 0
        search = LogSearch(following.pattern, following.rotated)
        for path, file in search.scan(()).items():
            with suppress(FileMovedError, UnreadableLogError):
                with file.open() as opened:
                    start = read_block(opened, _DIAGNOSED_BYTES)
                if file.is_in_pattern:
                    readable += 1
                    yield from self._diagnose_lines(path_text(path), start)
            if file.problem and file.is_in_pattern:
                search.problems[path] = file.problem
            elif file.problem:
                message = f"{path_text(path)} cannot be read: {file.problem}"
                yield Diagnosis("warning", message, "rotate to files that the workers can read")
        yield from following.pattern.diagnoses(readable, search.problems)

    def _diagnose_lines(self, path: str, start: bytes) -> Iterator[Diagnosis]:
        try:
            for line in start.split(b"\n")[:-1]:
                self.following.record_of(path, line.lstrip(b"\0"), False)
        except Exception as error:  # A class's own checks may raise anything.
            message = f"a line of {path} does not fit: {error}"
            yield Diagnosis("warning", message, "such lines follow on_error")


def _record_maker(value: Any, encoding: str) -> Callable[[str, bytes, bool], Any]:
    if "\n".encode(encoding) != b"\n":
        raise ConfigError(f"fl.io.tail cannot follow {encoding}, whose line end is not one byte")
    value_type = value.type if isinstance(value, Serde) else value
    decode = None if value_type in (str, bytes) else finite_decoder(json_serde(value_type))

    def record_of(log: str, line: bytes, is_cut: bool) -> Rec[str, Any] | None:
        headers = _CONTINUED if is_cut else None
        if value_type is bytes:
            return Rec(line, log, None, headers)
        if decode is None:
            return Rec(line_text(line, encoding), log, None, headers)
        line = line.removeprefix(codecs.BOM_UTF8)
        if is_cut:
            raise ValueError("the line is longer than max_line")
        return (
            Rec(decode(line.decode(encoding).encode()), log, None, None) if line.strip() else None
        )

    return record_of

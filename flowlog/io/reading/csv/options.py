"""The user's options for reading a CSV file, and the error for a file that is ambiguous without them."""

from __future__ import annotations

from dataclasses import dataclass

from flowlog.base.text_files import LINE_MAX_BYTES, check_encoding
from flowlog.errors import ConfigError, FlowlogError
from flowlog.schema.text_reading import Conventions


class CsvError(FlowlogError):
    """The error raised when a CSV file cannot be read without a guess, or lacks a column."""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message, code="INVALID_CSV", hint=hint)


@dataclass(frozen=True, slots=True, kw_only=True)
class CsvOptions(Conventions):
    """The user's options for a CSV file. Those that are None are detected from the file.

    header: False if the file has none, or else the names of the columns of such a file. With None, a
        first row that looks like data is data; with True, it is an error.
    """

    separator: str | None = None
    encoding: str | None = None
    header: bool | tuple[str, ...] | None = True
    header_line: int | None = None
    max_line_bytes: int = LINE_MAX_BYTES

    def __post_init__(self) -> None:
        if self.encoding is not None:
            check_encoding(self.encoding)
        if self.separator is not None and (len(self.separator) != 1 or self.separator in '"\r\n'):
            raise ConfigError(f"{self.separator!r} is not a separator", hint="give one character")
        Conventions.__post_init__(self)
        if self.header_line is not None and self.header not in (True, None):
            raise ConfigError("a file without a header has no header line")
        if self.header_line is not None and self.header_line < 1:
            raise ConfigError("the header's line is counted from 1")

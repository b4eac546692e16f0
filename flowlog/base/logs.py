"""Escaping of untrusted text for logs and terminals, and logging to standard error.

Clients choose the names of topics, groups, transactions and clients. Such a name must not forge a
log line, control a terminal, or fill the disk. `LogHandler` ensures this for every log line, so
callers need not. The command line uses `escaped` and `shortened` for tables.

With `FLOWLOG_LOG_FORMAT=json` each line is a JSON object. Child processes inherit the variable.
Commands that a message suggests are completed with the user's app and data folder.
"""

from __future__ import annotations

import json
import logging
import os
import re
import shlex
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final, TextIO

FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
ARGUMENT_MAX: Final = 500  # characters of one value in a log line
ALIKE_MAX: Final = 30  # lines of one kind in a period
PERIOD_S: Final = 60.0
RARELY: Final = {"alike_max": 1}
"""`extra=RARELY` limits a kind of line to one per period."""
FORMAT_VARIABLE: Final = "FLOWLOG_LOG_FORMAT"
_OWN_ATTRIBUTES: Final = {*vars(logging.makeLogRecord({})), "message", "asctime", *RARELY}
_CONTINUED: Final = "\n    "
_APP_IN_COMMAND: Final = re.compile(r"(\bflowlog(?: [a-z-]+){1,2}) APP\b")
_APP_EXPLAINED: Final = re.compile(r"[.;] APP is the app's (?:code|file or module)")
_COMMAND_WITHOUT_DATA: Final = re.compile(
    r"\bflowlog (?:(?:app|cluster|dlq|groups|sink|source|state|topics|txn) [a-z][a-z-]*"
    r"|consume|doctor|export|produce|sql)(?![\w-])(?!(?:(?![,;.] |flowlog ).)* --data )"
)
_app_argument = _data_option = ""


def set_app_argument(app: str) -> None:
    """Tell this process how the command line has named the app's code; "" if it has not."""
    global _app_argument
    _app_argument = app


def app_argument() -> str:
    return _app_argument


def set_data_option(option: str) -> None:
    """Tell this process which data folder its command line has named, as in " --data shop"; or ""."""
    global _data_option
    _data_option = escaped(option)


def with_app_argument(text: str) -> str:
    """Complete the suggested commands in a text: with the app's file for APP, and with the data folder.

    The code that writes a hint knows neither. `say` and the log's formatters call this.
    """
    if _app_argument and " APP" in text:
        app = escaped(shlex.quote(_app_argument))
        text = _APP_IN_COMMAND.sub(lambda found: f"{found[1]} {app}", _APP_EXPLAINED.sub("", text))
    if _data_option:  # Where a command ends in a sentence is not known, but options may come first.
        text = _COMMAND_WITHOUT_DATA.sub(lambda found: found[0] + _data_option, text)
    return text


def escaped(text: str, *, keep: str = "") -> str:
    """Escape unprintable characters, including newlines, except those in `keep`."""
    if text.isprintable():
        return text
    return "".join(
        character
        if character.isprintable() or character in keep
        else character.encode("unicode_escape").decode("ascii")
        for character in text
    )


def shortened(text: str, most: int) -> str:
    """`most` characters from the text's start and end, with a note of the rest, if that is shorter."""
    end = most // 4
    gap = f"...({len(text) - most:,} more)..."
    if len(text) <= most + len(gap):
        return text
    return f"{text[: most - end]}{gap}{text[-end:]}"


def configure_logging(level: int, *, form: str = FORMAT) -> None:
    """Log to standard error, replacing any existing handlers."""
    handler = LogHandler()
    handler.setFormatter(JsonFormatter() if is_json() else LineFormatter(form))
    logging.basicConfig(level=level, handlers=[handler], force=True)
    if is_json():  # Python itself would write these as text.
        logging.captureWarnings(True)
        sys.excepthook = lambda kind, error, trace: _log_uncaught(error)
        threading.excepthook = lambda raised: _log_uncaught(raised.exc_value)


def _log_uncaught(error: BaseException | None) -> None:
    if not isinstance(error, SystemExit):
        logging.getLogger("flowlog").critical("uncaught exception", exc_info=error)


def is_json() -> bool:
    """Whether this process writes its log as JSON."""
    return os.environ.get(FORMAT_VARIABLE) == "json"


def say(text: str, *, level: int = logging.INFO, to: TextIO | None = None, **fields: str) -> None:
    """Write a line that no log level hides, to standard error unless given. `fields` are for JSON."""
    text = with_app_argument(text)
    if is_json():
        fields = {name: with_app_argument(value) for name, value in fields.items()}
        text = _json_line(logging.LogRecord("flowlog", level, "", 0, "", (), None), text, fields)
    _write(text, to or sys.stderr)


def relay(process: str, line: str) -> None:
    """Pass on a line that a child process wrote, with that process's name."""
    if not is_json():
        say(f"{process}: {line}")
    elif (entry := _entry_in(line)) is None:
        say(line, process=process)
    else:
        _write(json.dumps({**entry, "process": process}), sys.stderr)


def text_lines(line: str) -> list[str]:
    """A child's line in either format, as text. An error may have two more: `hint` and `try`."""
    if (entry := _entry_in(line)) is None:
        return [line]
    return [entry["message"], *(f"{key}: {entry[key]}" for key in ("hint", "try") if key in entry)]


def _write(line: str, stream: TextIO) -> None:
    """Write a line in one call: a process that waits for it may close the pipe right after it."""
    stream.write(f"{line}\n")
    stream.flush()


def _entry_in(line: str) -> dict[str, Any] | None:
    with suppress(ValueError, RecursionError):
        entry = json.loads(line)
        if isinstance(entry, dict) and isinstance(entry.get("message"), str):
            return entry
    return None


def _is_ours(record: logging.LogRecord) -> bool:
    return record.name.partition(".")[0] == "flowlog"


class LineFormatter(logging.Formatter):
    """A log formatter that keeps flowlog's messages on one line.

    It indents continuation lines, such as tracebacks.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:
        if _is_ours(record):
            record.message = escaped(with_app_argument(_message(record)))
        else:  # an app may log several lines on purpose
            record.message = _indented(record.message)
        return super().formatMessage(record)

    def formatException(
        self,
        ei: tuple[type[BaseException], BaseException, TracebackType | None]
        | tuple[None, None, None],
    ) -> str:
        return "    " + _indented(super().formatException(ei))

    def formatStack(self, stack_info: str) -> str:
        return "    " + _indented(stack_info)


class JsonFormatter(logging.Formatter):
    """A log formatter that makes each line one JSON object, in ASCII.

    A caller's `extra=` becomes fields.
    """

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            name: value for name, value in vars(record).items() if name not in _OWN_ATTRIBUTES
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        if record.stack_info:
            fields["stack"] = record.stack_info
        if trace := sys.modules.get("opentelemetry.trace"):
            with suppress(AttributeError):  # The module is still being imported.
                if (span := trace.get_current_span().get_span_context()).is_valid:
                    fields |= {
                        "trace_id": f"{span.trace_id:032x}",
                        "span_id": f"{span.span_id:016x}",
                    }
        message = with_app_argument(_message(record)) if _is_ours(record) else record.getMessage()
        return _json_line(record, message, fields)


def _json_line(record: logging.LogRecord, message: str, fields: dict[str, Any]) -> str:
    second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
    entry = {
        "time": f"{second}.{int(record.msecs):03}Z",
        "level": record.levelname.lower(),
        "logger": record.name,
        "message": message,
        "pid": record.process,
    }
    entry |= {str(name): _as_json(value) for name, value in fields.items() if name not in entry}
    return json.dumps(entry)


def _as_json(value: object) -> Any:
    """What JSON cannot hold, such as NaN or a cycle, becomes its `repr`."""
    try:
        return json.loads(json.dumps(value, default=str, allow_nan=False))
    except TypeError, ValueError, RecursionError:
        return shortened(repr(value), ARGUMENT_MAX)


def _indented(text: str) -> str:
    return _CONTINUED.join(escaped(line, keep="\t") for line in text.split("\n"))


def _message(record: logging.LogRecord) -> str:
    """The message, with long values shortened."""
    if not isinstance(record.args, tuple) or not record.args:
        return shortened(record.getMessage(), ARGUMENT_MAX)
    return str(record.msg) % tuple(
        value if isinstance(value, int | float) else _Shortened(value) for value in record.args
    )


class _Shortened:
    """A wrapper of a log line's argument, which both %s and %r show shortened."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __str__(self) -> str:
        return shortened(str(self._value), ARGUMENT_MAX)

    def __repr__(self) -> str:
        return shortened(repr(self._value), ARGUMENT_MAX)


class Sparingly(logging.Filter):
    """A filter that passes one line with this beginning per `PERIOD_S`, and all other lines.

    It is added to a logger, so it works with any handlers.
    """

    def __init__(self, beginning: str) -> None:
        super().__init__()
        self._beginning = beginning
        self._next_s = 0.0

    def filter(self, record: logging.LogRecord) -> bool:
        if not record.getMessage().startswith(self._beginning):
            return True
        if record.created < self._next_s:
            return False
        self._next_s = record.created + PERIOD_S
        return True


@dataclass(slots=True)
class _Alike:
    """A count of the log lines of one kind since `start`; `last` is the last suppressed message."""

    start: float
    level: int
    most: int
    count: int = 0
    last: str = ""


class LogHandler(logging.StreamHandler[Any]):
    """A logging handler that writes to standard error, and rate-limits each kind of line.

    flowlog's lines with the same format string are limited to `ALIKE_MAX` per `PERIOD_S`, or to one
    with `RARELY`. The number suppressed is logged with the first line after the period, or on
    close. Debug lines are never suppressed.
    """

    def __init__(self, stream: Any = None) -> None:
        super().__init__(stream)
        self._alike: dict[tuple[str, str], _Alike] = {}

    def emit(self, record: logging.LogRecord) -> None:
        self._report(until=record.created - PERIOD_S)
        if not _is_ours(record) or record.levelno <= logging.DEBUG:
            super().emit(record)
            return
        kind = (record.name, str(record.msg))
        most = getattr(record, "alike_max", ALIKE_MAX)
        alike = self._alike.setdefault(kind, _Alike(record.created, record.levelno, most))
        alike.count += 1
        if alike.count <= most:
            super().emit(record)
            return
        if alike.count == most + 1 == ALIKE_MAX + 1:
            text = "more lines like this are counted, not written, for %d s"
            self._note(record.name, record.levelno, text, PERIOD_S)
        alike.last = shortened(record.getMessage(), ARGUMENT_MAX)

    def close(self) -> None:
        """Log the pending counts of suppressed lines."""
        if not getattr(self.stream, "closed", False):
            self._report(until=float("inf"))
        super().close()

    def _report(self, *, until: float) -> None:
        """End the periods that began at or before `until`, logging their suppressed counts."""
        for kind in [kind for kind, alike in self._alike.items() if alike.start <= until]:
            alike = self._alike.pop(kind)
            if alike.count > alike.most:
                text = "%d more lines like this, the last: %s"
                self._note(kind[0], alike.level, text, alike.count - alike.most, alike.last)

    def _note(self, name: str, level: int, text: str, *values: object) -> None:
        super().emit(logging.LogRecord(name, level, __file__, 0, text, values, None))

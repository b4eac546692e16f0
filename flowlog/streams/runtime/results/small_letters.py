"""Shrinks a dead letter (a failed record) that is too large for the dead-letter topic.

What is left only points to the original record.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.ports import OutRow, Refused
from flowlog.streams.stored.dead_letters import INPUT_HEADER, PREFIX, StepInput

_OMITTED: Final = PREFIX + "omitted"
_VALUE = b"value"
_DETAILS = b"details"
_SHORT_BYTES: Final = 300


def smaller_letter(refused: Refused) -> OutRow | None:
    """None if the row is no letter, if its size is not the problem, or if nothing more can go.

    The first call leaves out the value. The second also leaves out the record's headers and the
    stack trace, and shortens the key and the message.
    """
    error, (key, value, time_ms, headers, origin) = refused
    fields = dict(headers or ())
    if (
        not isinstance(error, RecordTooLargeError)
        or origin is not None
        or not fields.get(INPUT_HEADER)
    ):
        return None
    if _OMITTED not in fields:
        given = msgspec.json.decode(fields[INPUT_HEADER] or b"", type=StepInput)
        obstacle = f"the letter was too large, and lacks its value of {len(value or b''):,} bytes"
        given = replace(given, value=UNSET, headers=UNSET, obstacle=obstacle)
        if given.key and len(given.key) > _SHORT_BYTES:
            given = replace(given, key=UNSET)
        kept = [header for header in headers or () if header[0] != INPUT_HEADER]
        kept += (INPUT_HEADER, msgspec.json.encode(given)), (_OMITTED, _VALUE)
        return key, None, time_ms, kept, None
    if fields[_OMITTED] == _DETAILS:
        return None
    message = (fields.get(PREFIX + "message") or b"")[:_SHORT_BYTES].decode(errors="ignore")
    fields |= {_OMITTED: _DETAILS, PREFIX + "message": message.encode(), PREFIX + "stacktrace": b""}
    kept = [header for header in fields.items() if header[0].startswith(PREFIX)]
    return key and key[:_SHORT_BYTES], None, time_ms, kept, None

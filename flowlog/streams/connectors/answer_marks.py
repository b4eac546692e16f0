"""The header that tells a sink where the answers of a gathered view end in the sink's topic.

Each row of an answer has it, except the last. So a row of any other writer ends an answer too, and no sink
waits for a header that may never come.

    commit 7    ada GOES_ON        bob                 one answer
    commit 8    ada NEXT_COMMIT    bob NEXT_COMMIT     a large change,
    commit 9    cy GOES_ON         dan                 and its end
"""

from __future__ import annotations

from typing import Final

from flowlog.streams.records import Headers

ANSWER_HEADER: Final = "flowlog.more"
GOES_ON: Final = (ANSWER_HEADER, b"0")
"""The answer ends with this commit. That is enough to know if the topic has refused its last row."""
NEXT_COMMIT: Final = (ANSWER_HEADER, b"1")
"""The answer goes on in a later commit."""


def is_marked(headers: Headers | None) -> bool:
    """Whether a row's answer has further rows."""
    return bool(headers and headers[-1][0] == ANSWER_HEADER)


def without_mark(headers: Headers) -> Headers:
    """A row's headers as its sink gets them."""
    return headers[:-1] if is_marked(headers) else headers

"""docs/reference/errors.md, from the error catalogue."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import groupby

from flowlog import error_catalogue

from .markdown import code, fenced, link


def blocks() -> Iterator[str]:
    yield "# Error codes"
    yield (
        "An error prints its code, often with a hint and a command to try. In Python they are `code`,"
        " `hint` and `try_command` of `flowlog.errors.FlowlogError`. `flowlog errors CODE` prints"
        " the text of this page."
    )
    yield fenced("text", "error[TOPIC_NOT_FOUND]: no topic 'order'\nhint: did you mean 'orders'?")
    entries = error_catalogue.entries().values()
    sections = {name: list(group) for name, group in groupby(entries, lambda e: e.section)}
    yield "\n".join(f"- {link(name, name)}" for name in sections)
    for name, group in sections.items():
        yield f"## {name}"
        for entry in group:
            yield f"### {entry.code}"
            yield from _explanation(entry.cause, entry.remedy)
    yield "### Any other code"
    yield from _explanation(error_catalogue.KAFKA_CAUSE, error_catalogue.KAFKA_REMEDY)


def _explanation(cause: str, remedy: str) -> Iterator[str]:
    yield cause
    yield "**Remedy:** " + re.sub(r"`(\w+)`", _linked, remedy)


def _linked(found: re.Match[str]) -> str:
    return link(code(found[1]), found[1]) if found[1] in error_catalogue.entries() else found[0]

"""`flowlog errors`: what an error code means."""

from __future__ import annotations

import shutil
import textwrap
from dataclasses import asdict
from difflib import get_close_matches
from typing import Final

import click

from flowlog import error_catalogue
from flowlog.cli.common import options
from flowlog.cli.common.commands import LocalCommand
from flowlog.cli.common.output import Column, emit, emit_document
from flowlog.error_catalogue import Entry
from flowlog.errors import FlowlogError

WIDTH_MAX: Final = 100
_COLUMNS: Final = (
    Column("code"),
    Column("section"),
    Column("cause", wide=True),
    Column("remedy", wide=True),
)


@click.command("errors", cls=LocalCommand)
@click.argument("code", required=False)
def command(code: str | None) -> None:
    """Explain an error code, or list all codes.

    CODE is the word in `error[CODE]`, in any case. `-o wide` lists causes and remedies too.
    """
    chosen = options.current()
    if code is None:
        emit(chosen, _COLUMNS, map(asdict, error_catalogue.entries().values()))
        return
    entry = _find(error_catalogue.normalized(code))
    if chosen.output == "csv":
        emit(chosen, _COLUMNS, [asdict(entry)])
    else:
        emit_document(chosen, asdict(entry), [_as_text(entry)])


def is_kafka_code(code: str) -> bool:
    """Whether the Kafka protocol or librdkafka has an error of this name."""
    from confluent_kafka import KafkaError
    from kio.schema.errors import ErrorCode

    names = {error.name.upper() for error in ErrorCode}
    names.update(name.lstrip("_") for name in vars(KafkaError) if name.isupper())
    return code in names


def _find(code: str) -> Entry:
    """Raises `FlowlogError` with the closest codes if there is no such code."""
    if entry := error_catalogue.find(code):
        return entry
    if is_kafka_code(code):
        return error_catalogue.passed_on(code)
    known = list(error_catalogue.entries())
    containing = [name for name in known if code and code in name]
    close = containing[:5] or get_close_matches(code, known, n=3, cutoff=0.7)
    raise FlowlogError(
        f"no error code {code!r}",
        code="USAGE",
        hint=f"did you mean {' or '.join(close)}?" if close else "",
        try_command="flowlog errors",
    )


def _as_text(entry: Entry) -> str:
    width = min(shutil.get_terminal_size().columns, WIDTH_MAX)
    wrapper = textwrap.TextWrapper(
        width, subsequent_indent=" " * 8, break_on_hyphens=False, break_long_words=False
    )
    cause = wrapper.fill(f"cause:  {entry.cause}")
    remedy = wrapper.fill(f"remedy: {entry.remedy}")
    return f"{entry.code}\n{cause}\n{remedy}\n"

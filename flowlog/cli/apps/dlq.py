"""`flowlog dlq`: list an app's dead letters, replay them, or drop them.

A *dead letter*, or *letter*, is a record on which a step or a sink failed, kept in a topic with its
error.

APP is the app's code (module:attr or file.py[:attr]), or just its name. With a name, only the topic
`APP-dlq` is read unless `--topic` names others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import wraps
from typing import Any

import click

from flowlog.base.text_values import format_time
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.output import Column, emit, utf8_stdout
from flowlog.cli.common.record_text import json_bytes
from flowlog.cli.common.text import bytes_as_text, plural, printable, to_json
from flowlog.client.errors import NOT_ALLOWED
from flowlog.errors import FlowlogError
from flowlog.streams.activity.rights import grant_dlq_command
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.stored.dead_letters import Letter, select
from flowlog.streams.transports.direct.transport import admin_of

from .app import resolve_app

COLUMNS = (
    Column("id"),
    Column("failed_at", wide=True),
    Column("state"),
    Column("step"),
    Column("origin"),
    Column("key"),
    Column("value"),
    Column("error"),
    Column("note"),
)
OUTCOME_COLUMNS = (Column("id"), Column("state"), Column("step"), Column("note"))

Function = Callable[..., None]


def _selection(function: Function) -> Function:
    """The arguments that choose letters."""
    for decorate in (
        click.option(
            "--topic",
            "topics",
            multiple=True,
            metavar="TOPIC",
            help="Read this dead-letter topic instead of the app's.",
        ),
        click.option(
            "--step",
            "steps",
            multiple=True,
            metavar="STEP",
            help="Only letters of this step or sink.",
        ),
        click.argument("ids", nargs=-1, metavar="[ID]..."),
        click.argument("app"),
    ):
        function = decorate(function)
    return function


def _suggests_grant(*, may_replay: bool) -> Callable[[Function], Function]:
    """A decorator that adds the command that grants all needed rights to a denial.

    The denial itself names only one of the missing rights.
    """

    def decorate(function: Function) -> Function:
        @wraps(function)
        def run(**given: Any) -> None:
            try:
                function(**given)
            except FlowlogError as error:
                if error.code == NOT_ALLOWED:
                    app = given["app"]
                    topics = given["topics"]
                    error.try_command = grant_dlq_command(app, topics, may_replay=may_replay)
                raise

        return run

    return decorate


_all = click.option("--all", "shows_all", is_flag=True, help="Also replayed and dropped letters.")
_yes = click.option("-y", "--yes", is_flag=True, help="Do not ask.")
_dry_run = click.option("--dry-run", is_flag=True, help="Only show the letters.")


@click.group("dlq", cls=Group)
def command() -> None:
    """List, replay or drop an app's dead letters."""


@command.command("list")
@_selection
@_all
@_suggests_grant(may_replay=False)
def list_command(shows_all: bool, **selection: Any) -> None:
    """List APP's dead letters, oldest first. APP is its name, module:attr or file.py."""
    _print_list(_shown(shows_all, selection))


@command.command("show")
@_selection
@_all
@_suggests_grant(may_replay=False)
def show_command(shows_all: bool, **selection: Any) -> None:
    """Show dead letters in full, with headers and traceback."""
    letters = _shown(shows_all, selection)
    if options.current().output in ("json", "jsonl", "csv"):
        _print_list(letters, in_full=True)
    else:
        utf8_stdout().write("\n".join(map(_text, letters, _readable_rows(letters))))


@command.command("replay")
@_selection
@click.option(
    "--wait",
    "wait_s",
    type=options.Seconds(min=0),
    default=30,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the next outcome while workers run.",
)
@_yes
@_dry_run
@_suggests_grant(may_replay=True)
def replay_command(wait_s: float, yes: bool, dry_run: bool, **selection: Any) -> None:
    """Give letters to the step or sink that failed, once; asks for confirmation.

    Without ID or --step, all letters. The app's workers do the work, now or when they start. No other
    step sees the record again. If it fails again it becomes a new letter; a sink's letter stays.
    """

    chosen = options.current()
    app, store, letters = _to_change("replay", selection)
    if dry_run or not letters:
        _print_list(letters)
        return
    wanted = [letter for letter in letters if not letter.obstacle]
    if wanted and not yes:
        confirm(store.app, f"this replays {plural(len(wanted), 'letter')} of {store.app}")
    has_workers = store.has_workers(app, letters)
    letters = store.replay(letters, wait_s if has_workers else 0.0)
    _print_outcomes(letters)
    if count := sum(letter.state == "waiting" for letter in letters):
        reason = "no worker has answered yet" if has_workers else "no worker is running"
        who = f"a worker of {app}: {reason}"
        if chosen.has_stopped_folder():
            who = f"the next run: {chosen.completed('flowlog run APP')}"
        chosen.note(f"{plural(count, 'letter')} will be replayed by {who}")
    if left := [letter for letter in letters if letter.state in ("open", "refused")]:
        raise FlowlogError(
            f"{plural(len(left), 'letter')} cannot be replayed; {left[0].id}: {left[0].note}",
            code="LETTER_NOT_REPLAYED",
            hint="they stay in the list until you drop them",
            try_command=f"flowlog dlq show {selection['app']} {left[0].id}",
        )


@command.command("drop")
@_selection
@_yes
@_dry_run
@_suggests_grant(may_replay=True)
def drop_command(yes: bool, dry_run: bool, **selection: Any) -> None:
    """Give letters up, so that they are hidden and never replayed; asks for confirmation.

    Without ID or --step, all letters. Their records stay in the topic until its retention ends.
    """
    _, store, letters = _to_change("drop", selection)
    if dry_run or not letters:
        _print_list(letters)
        return
    if not yes:
        confirm(store.app, f"this drops {plural(len(letters), 'letter')} of {store.app} for good")
    store.ask(letters, "dropped")
    _print_outcomes(store.outcomes(letters))


def _select(
    app: str, ids: Sequence[str], steps: Sequence[str], topics: Sequence[str]
) -> tuple[str, AppLetters, list[Letter]]:
    """The application id, its letters, and the chosen ones in any state."""

    admin = admin_of(options.current().cluster())
    name, topology = resolve_app(admin, app)
    store = AppLetters(admin, name, topology, topics)
    if not store.topics and not (topology and topology.dead_letter_topics):
        raise FlowlogError(
            f"{store.app} has no dead-letter topic {store.app}-dlq",
            code="TOPIC_NOT_FOUND",
            hint="a worker with on_error=fl.dlq() creates it; for another topic, give the app's"
            " code or --topic",
        )
    return name, store, select(store.read(), ids, steps)


def _shown(shows_all: bool, selection: dict[str, Any]) -> list[Letter]:
    _, _, letters = _select(**selection)
    if shows_all or selection["ids"]:
        return letters
    shown = [letter for letter in letters if not letter.is_settled]
    if hidden := len(letters) - len(shown):
        options.current().note(f"{plural(hidden, 'letter')} replayed or dropped; --all shows them")
    return shown


def _to_change(verb: str, selection: dict[str, Any]) -> tuple[str, AppLetters, list[Letter]]:
    """Select the letters that are not settled, as `_select` does, and print their counts."""
    note = options.current().note
    app, store, chosen = _select(**selection)
    if selection["ids"]:
        for letter in chosen:
            if letter.is_settled:
                note(f"{letter.id} is already {letter.state}")
    letters = [letter for letter in chosen if not letter.is_settled]
    counts = Counter(letter.step or "?" for letter in letters)
    steps = ", ".join(f"{count} of {step}" for step, count in sorted(counts.items()))
    note(f"{store.app}: {plural(len(letters), 'letter')} to {verb}{steps and f' ({steps})'}")
    return app, store, letters


def _print_list(letters: Sequence[Letter], *, in_full: bool = False) -> None:
    chosen = options.current()
    if chosen.output not in ("json", "jsonl"):
        columns = (*COLUMNS, Column("traceback")) if in_full else COLUMNS
        rows = map(_row, letters) if chosen.output == "csv" else _readable_rows(letters)
        emit(chosen, columns, rows)
        return
    documents = [_document(letter, in_full=in_full) for letter in letters]
    if chosen.output == "json":
        utf8_stdout().write(to_json(documents, indented=True) + "\n")
    else:
        utf8_stdout().writelines(to_json(document) + "\n" for document in documents)


def _print_outcomes(letters: Sequence[Letter]) -> None:
    emit(options.current(), OUTCOME_COLUMNS, map(_row, letters))


def _row(letter: Letter) -> dict[str, Any]:
    origin = letter.origin
    return {
        "id": letter.id,
        "failed_at": format_time(max(0, letter.record.timestamp_ms)),
        "state": letter.state,
        "step": letter.step,
        "origin": origin and "{}-{}@{}".format(*origin),
        "key": None if letter.key is None else bytes_as_text(letter.key),
        "value": None if letter.value is None else bytes_as_text(letter.value),
        "error": letter.error,
        "note": letter.note,
        "traceback": letter.field("stacktrace"),
    }


def _readable_rows(letters: Sequence[Letter]) -> list[dict[str, Any]]:
    """The letters as rows for people.

    Keys and values that name a schema are shown as JSON, as `flowlog consume` shows them.
    """
    from flowlog.registry.display import open_decoder

    chosen = options.current()
    rows = list(map(_row, letters))
    try:
        with ExitStack() as stack:
            decoder = open_decoder(chosen.cluster(), stack)
            for letter, row in zip(letters, rows, strict=True):
                for part, data in ("key", letter.key), ("value", letter.value):
                    if data is not None:
                        row[part] = bytes_as_text(decoder.decode(data).data)
    except FlowlogError as error:
        chosen.note(f"some records are shown as bytes: {error}")
    return rows


def _document(letter: Letter, *, in_full: bool) -> dict[str, Any]:
    """A letter as JSON.

    Bytes that are not UTF-8 are in base64, as `flowlog consume` prints them.
    """
    document = {
        name: value
        for name, value in _row(letter).items()
        if name not in ("key", "value", "traceback")
    }
    document |= json_bytes("key", letter.key) | json_bytes("value", letter.value)
    if in_full:
        if letter.step_value is not None:
            document |= json_bytes("step_value", letter.step_value)
        document["headers"] = [
            {"name": name, **json_bytes("value", value)} for name, value in letter.headers
        ]
        document["traceback"] = letter.field("stacktrace")
    return document


def _text(letter: Letter, row: dict[str, Any]) -> str:
    traceback = row.pop("traceback")
    fields = [(name.replace("_", " "), value) for name, value in row.items()]
    if letter.step_value is not None:
        fields.append(("step value", bytes_as_text(letter.step_value)))
    fields += [("header", f"{name}={bytes_as_text(value)}") for name, value in letter.headers]
    lines = [f"{name:<11}{'-' if value in (None, '') else value}" for name, value in fields]
    indented = (line.replace("\n", "\n" + " " * 11) for line in lines)
    return printable("\n".join([*indented, "", traceback.rstrip("\n"), ""]))

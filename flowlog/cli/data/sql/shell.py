"""The shell of `flowlog sql`, with history and completion."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import duckdb
from prompt_toolkit import PromptSession
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.enums import DEFAULT_BUFFER
from prompt_toolkit.filters import has_focus
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent

from flowlog.base.text_values import plural
from flowlog.cli.common import options
from flowlog.cli.common.exits import report
from flowlog.errors import FlowlogError
from flowlog.sql.catalog import as_typed
from flowlog.sql.session import Session

from .printing import Printer

HELP: Final = """\
End a statement with ; and press Enter. Tab completes, Ctrl-R searches the history.
Ctrl-C stops a statement, Ctrl-D ends the shell.
  show tables;        the topics, and the tables of running apps
  describe NAME;      the columns
  .follow QUERY;      go on as records arrive
  .output FORMAT      table, wide, csv, jsonl or json"""

_QUIT: Final = (".quit", ".exit", "quit", "exit")
_WORDS: Final = (
    "select keyword_name from duckdb_keywords() union"
    " select function_name from duckdb_functions() where function_name ~ '[a-z]\\w+' order by 1"
)
_LAST_WORD: Final = re.compile(r'("[\w.-]*|\w*)$')
_SOURCE: Final = re.compile(r'(?i)\b(?:from|join)\s+((?:"[^"]+"|\w+)(?:\.(?:"[^"]+"|\w+))?)')
_BEFORE_SOURCE: Final = re.compile(r'(?i)\b(?:from|join|describe|summarize)\s+([\w."-]*)$')


class Shell:
    """The interactive SQL shell, which prompts for statements and runs them.

    An error or Ctrl-C ends only the statement.
    """

    def __init__(self, session: Session, printer: Printer) -> None:
        self._session = session
        self._printer = printer
        self._completer = SqlCompleter(session)

    def run(self) -> None:
        self._session.cluster.topic_names()  # Fail now if it cannot be reached.
        prompt: PromptSession[str] = PromptSession(
            "sql> ",
            multiline=True,
            prompt_continuation="...> ",
            history=_history(),
            completer=self._completer,
            complete_while_typing=False,
            key_bindings=_keys(),
        )
        options.current().note("End a statement with ; and press Enter. .help shows more.")
        while True:
            try:
                if (text := prompt.prompt().strip()).lower().rstrip(";") in _QUIT:
                    return
                self._execute(text)
            except EOFError:
                return
            except KeyboardInterrupt:
                print()
            except FlowlogError as error:
                report(error)
            self._completer.forget()

    def _execute(self, text: str) -> None:
        word, rest = [*text.split(maxsplit=1), "", ""][:2]
        if word == ".output" and rest.rstrip(";") in options.OUTPUTS:
            self._printer.form = rest.rstrip(";")
        elif word.startswith(".") and word != ".follow":
            print(HELP)
        else:
            for statement in self._session.split(rest if word == ".follow" else text):
                started_s = time.monotonic()
                with self._session.query(statement) as query:
                    if word == ".follow":
                        self._printer.follow(query)
                    else:
                        self._printer.run(query)
                rows = plural(self._printer.row_count, "row")
                options.current().note(f"{rows} in {time.monotonic() - started_s:.2f} s")


def is_complete(text: str) -> bool:
    """Whether Enter runs the text: it ends with a semicolon, or is a command of the shell."""
    plain = text.strip()
    if not plain or plain.lower() in _QUIT or (plain[0] == "." and plain[:7] != ".follow"):
        return True
    data = text.encode(errors="replace")
    tokens = duckdb.tokenize(data.decode())
    starts = [start for start, kind in tokens if kind != duckdb.token_type.comment]
    return bool(starts) and data[starts[-1] :].startswith(b";")


def _keys() -> KeyBindings:
    keys = KeyBindings()

    @keys.add("enter", filter=has_focus(DEFAULT_BUFFER))
    def _(event: KeyPressEvent) -> None:
        buffer = event.current_buffer
        if buffer.complete_state and buffer.complete_state.current_completion:
            buffer.complete_state = None
        elif is_complete(buffer.text):
            buffer.validate_and_handle()
        else:
            buffer.newline(copy_margin=False)

    return keys


def _history() -> History:
    """The shell's history. Only its owner can read the file, because queries quote data."""
    try:
        folder = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state") / "flowlog"
        folder.mkdir(parents=True, exist_ok=True)
        os.close(os.open(folder / "sql-history", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600))
    except (OSError, RuntimeError) as error:
        options.current().note(f"warning: the history is not saved: {error}")
        return InMemoryHistory()
    return FileHistory(folder / "sql-history")


class SqlCompleter(Completer):
    """The shell's completer: topics and tables after FROM, else columns, keywords and functions."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._answers: dict[str, list[str]] = {}

    def forget(self) -> None:
        """Clear the cached names, as topics and columns may have changed."""
        self._answers.clear()

    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterator[Completion]:
        before = document.text_before_cursor
        if match := _BEFORE_SOURCE.search(before):
            yield from _matching(match[1], self._ask("show tables"))
        elif match := _LAST_WORD.search(before):
            columns = [
                as_typed(column)
                for source in _SOURCE.findall(document.text)
                for column in self._ask(f"from {source} limit 0", wants_names=True)
            ]
            yield from _matching(match[1], columns + (self._ask(_WORDS) if match[1] else []))

    def _ask(self, text: str, *, wants_names: bool = False) -> list[str]:
        """A query's first column, or its column names; cached, and empty if the query fails."""
        if text not in self._answers:
            self._answers[text] = []
            with (
                suppress(FlowlogError),
                self._session.query(text) as query,
                query.run("text") as rows,
            ):
                cells = [cell for batch in rows.batches() for cell in batch[0].to_pylist()]
                self._answers[text] = rows.names if wants_names else cells
        return self._answers[text]


def _matching(start: str, names: Iterable[str]) -> Iterator[Completion]:
    wanted = start.replace('"', "").lower()
    for name in dict.fromkeys(names):
        if name.replace('"', "").lower().startswith(wanted):
            yield Completion(name, -len(start))

"""`flowlog sql`: queries topics and apps' tables, once, in a shell, or for PostgreSQL clients."""

from __future__ import annotations

import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from flowlog.base.extras import require
from flowlog.base.text_files import user_path
from flowlog.base.text_values import parse_duration, parse_size, plural
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.data.consume import sigterm_as_ctrl_c
from flowlog.sql.loading import lasting_imports, load_libraries

if TYPE_CHECKING:
    from flowlog.sql.catalog import Decoding

_FORMATS: Final = ("auto", "json", "registry", "msgpack", "debezium", "text", "bytes")
_SUFFIXES: Final = ("csv", "jsonl", "json", "parquet")
_MEMORY_MIN_BYTES: Final = 32 << 20
_PROCESS_MIN_BYTES: Final = 512 << 20
_DUCKDB_NOTE: Final = (
    "The dialect is DuckDB's, so some of PostgreSQL's SQL gives other answers, such as 3.5 for"
    " 7 / 2. For dashboards, add --dialect postgres."
)


@click.command("sql", cls=Command)
@click.argument("query", required=False)
@click.option("--follow", is_flag=True, help="Go on as records arrive, until Ctrl-C.")
@click.option(
    "--file",
    type=click.Path(dir_okay=False),
    metavar="FILE",
    help="Write the result to this .csv, .jsonl, .json or .parquet file; .gz compresses.",
)
@click.option("--keep-formulas", is_flag=True, help="In CSV, put no ' before text such as =1+1.")
@click.option(
    "--value-format",
    multiple=True,
    metavar="[TOPIC=]FORMAT",
    help=f"{', '.join(_FORMATS)}. The default, auto, looks at the records.",
)
@click.option("--key-format", multiple=True, metavar="[TOPIC=]FORMAT", help="As --value-format.")
@click.option(
    "--registry", metavar="URL", help="The schema registry; FLOWLOG_REGISTRY unless given."
)
@click.option(
    "--on-error",
    type=click.Choice(["fail", "null"]),
    default="fail",
    help="For a key or value that does not decode: fail (default), or make it null and warn.",
)
@click.option(
    "--sample",
    type=click.Choice(["ends", "all"]),
    default="ends",
    help="Take a topic's columns from its first and last records (default), or from all.",
)
@click.option(
    "--memory",
    default="1GiB",
    metavar="SIZE",
    help="For sorts, groups and joins, which then use temporary files (default 1GiB).",
)
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="Serve PostgreSQL clients, read-only, until SIGTERM or Ctrl-C. :PORT is on loopback.",
)
@click.option(
    "--insecure",
    is_flag=True,
    help="With --listen on loopback: without a token in [http], ask for no login.",
)
@click.option(
    "--dialect",
    type=click.Choice(["duckdb", "postgres"]),
    help="With --listen: postgres gives PostgreSQL's answer or an error. The default is duckdb.",
)
@click.option(
    "--statement-timeout",
    default="60s",
    metavar="DURATION",
    help="With --listen, the longest time for a statement (default 60s).",
)
@click.option(
    "--max-connections",
    type=click.IntRange(1),
    default=100,
    metavar="N",
    help="With --listen, how many clients may be connected (default 100).",
)
@click.option(
    "--max-queries",
    type=click.IntRange(1),
    default=4,
    metavar="N",
    help="With --listen, how many statements run at once, each within --memory (default 4).",
)
def command(
    query: str | None, follow: bool, file: str | None, keep_formulas: bool, **given: Any
) -> None:
    """Query topics and the tables of apps with SQL.

    The dialect is DuckDB's. A topic is a table of its committed records: a column for each field of
    the values, and _key, _timestamp, _partition, _offset, _headers and _deleted. APP.TABLE is a table
    of a running app, or of the folder of --data. SHOW TABLES lists both, and DESCRIBE shows the columns.

    Without QUERY it reads standard input, or on a terminal opens a shell.
    """
    chosen = options.current()
    if given["listen"] is not None:
        if query is not None or follow or file:
            raise click.UsageError("--listen takes no QUERY, --follow or --file")
        return _listen(given)
    for name in "dialect", "statement_timeout", "max_connections", "max_queries", "insecure":
        if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{name.replace('_', '-')} needs --listen")
    form = _form(file, chosen.output)
    opens_shell = query is None and sys.stdin.isatty()
    if opens_shell and (follow or file):
        raise click.UsageError("--follow and --file need a QUERY")
    if follow and (file or form == "json"):
        raise click.UsageError("--follow never completes a file or a JSON list; use -o jsonl")
    if (memory_bytes := parse_size(given["memory"])) < _MEMORY_MIN_BYTES:
        raise click.UsageError("--memory must be at least 32MiB")
    with lasting_imports():
        load_libraries("flowlog sql")
        if opens_shell:
            require("prompt_toolkit", extra="duckdb", needed_by="the shell of flowlog sql")
        from flowlog.cli.data.row_files import is_rewritable, output_file
        from flowlog.sql.session import Session

        from .printing import Printer

    decoding = _decoding(given)
    if chosen.has_stopped_folder():
        chosen.stored_tables()
        follow = False  # Nothing can arrive.
    with ExitStack() as stack:
        session = Session(chosen.cluster(), stack, decoding, memory_bytes=memory_bytes)
        for topic in decoding.by_topic:
            session.cluster.partitions_of(topic)
        if opens_shell:
            from .shell import Shell

            printer = Printer(session, sys.stdout.buffer, form, keeps_formulas=keep_formulas)
            return Shell(session, printer).run()
        statements = session.split(_standard_input() if query in (None, "-") else str(query))
        if not statements:
            raise click.UsageError("the query is empty")
        path = user_path(file) if file else None
        with sigterm_as_ctrl_c(), output_file(path) as out:
            printer = Printer(
                session, out, form, keeps_formulas=keep_formulas, can_rewrite=is_rewritable(path)
            )
            for number, text in enumerate(statements, 1):
                with session.query(text) as statement:
                    if follow and number == len(statements):
                        printer.follow(statement)
                    else:
                        printer.run(statement)
            if file and not printer.has_written:
                raise click.UsageError("--file needs a query that gives rows")
    if file:
        chosen.note(f"{plural(printer.row_count, 'row')} written to {file}")
    return None


def _listen(given: dict[str, Any]) -> None:
    if (memory_bytes := parse_size(given["memory"])) < _PROCESS_MIN_BYTES:
        raise click.UsageError("with --listen, --memory must be at least 512MiB")
    if (seconds := parse_duration(given["statement_timeout"]) / 1000) <= 0:
        raise click.UsageError("--statement-timeout must be above 0")
    load_libraries("flowlog sql --listen", ("duckdb", "pyarrow", "sqlglot"))
    from flowlog.base.logs import say
    from flowlog.base.own_process import stop_event
    from flowlog.client.cluster import Cluster
    from flowlog.sql.postgres.server import ServerLimits, SqlServer

    chosen = options.current()
    if chosen.has_stopped_folder():
        chosen.stored_tables()
    settings = chosen.settings(serves_people=True)
    if given["insecure"]:
        settings = replace(settings, http=replace(settings.http, insecure=True))
    limits = ServerLimits(seconds, memory_bytes, given["max_connections"], given["max_queries"])
    dialect: Any = given["dialect"] or "duckdb"
    with closing(SqlServer(given["listen"], settings, _decoding(given), limits, dialect)) as server:
        if not settings.lacks_user:
            Cluster(settings, on_wait=chosen.note).connect()  # A wrong address fails at once.
        with stop_event() as stop:
            say(f"SQL at {server.url}", to=sys.stdout)
            if given["dialect"] is None:
                chosen.note(_DUCKDB_NOTE)
            if server.token_file is not None:
                chosen.note(f'The password of the user "token" is in {server.token_file}.')
            server.serve(stop)


def _standard_input() -> str:
    return sys.stdin.buffer.read().decode("utf-8-sig", "surrogateescape")


def _form(file: str | None, output: str) -> str:
    if file is None:
        return output or "table"
    suffix = file.lower().removesuffix(".gz").rpartition(".")[2]
    if suffix in _SUFFIXES and output not in ("", suffix):
        raise click.UsageError(f"-o {output} does not fit the name {file}")
    if suffix not in _SUFFIXES and not output:
        raise click.UsageError(f"{file} does not end in .{', .'.join(_SUFFIXES)}; add -o")
    return output or suffix


def _decoding(given: dict[str, Any]) -> Decoding:
    from flowlog.frames.records import TopicOptions
    from flowlog.sql.catalog import Decoding

    keys, values = (_formats(part, given[f"{part}_format"]) for part in ("key", "value"))

    def options_of(topic: str) -> TopicOptions:
        key, value = (formats.get(topic, formats.get("", "auto")) for formats in (keys, values))
        return TopicOptions(key, value, given["on_error"], samples_all=given["sample"] == "all")

    by_topic = {topic: options_of(topic) for topic in keys | values if topic}
    return Decoding(options_of(""), by_topic, given["registry"])


def _formats(part: str, texts: tuple[str, ...]) -> dict[str, Any]:
    """Parse [TOPIC=]FORMAT options into formats by topic. The empty name stands for all."""
    formats = dict(text.rpartition("=")[::2] for text in texts)
    if unknown := set(formats.values()).difference(_FORMATS):
        raise click.UsageError(
            f"--{part}-format {min(unknown)!r} is not one of {', '.join(_FORMATS)}"
        )
    return formats

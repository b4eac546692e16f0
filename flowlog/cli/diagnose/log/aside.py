"""`flowlog log aside`: lists, exports and discards set-aside records.

A replica *sets aside* records that its new leader lacks, as after an unclean election. It keeps
them in a separate folder, where Kafka would truncate them.
"""

from __future__ import annotations

import os
import shlex
from typing import TYPE_CHECKING, Any

import click

from flowlog.base.text_files import user_path
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, LocalCommand
from flowlog.cli.common.text import plural
from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from flowlog.broker.storage.aside.folder import Aside


class AsideGroup(Group):
    """A group of commands that read files, and need no broker."""

    command_class = LocalCommand


class ExportCommand(LocalCommand):
    """A command that always prints JSON lines, and so has no `--output`."""

    prints = False


@click.group("aside", cls=AsideGroup)
def command() -> None:
    """List, export and discard records that a replica has set aside.

    Run these on the broker's machine. The broker can keep running.
    """


@command.command("list")
@click.argument("paths", nargs=-1, required=True, metavar="DATA_DIR...")
def list_command(paths: tuple[str, ...]) -> None:
    """Show the folders with set-aside records.

    In state lost, the partition's leader lacks the records. In state held it has not answered yet;
    the broker deletes the folder if it has them. Offsets below COMMITTED_BELOW are known to be
    committed, and later ones may be.
    """
    asides = [aside for path in paths for aside in _in_directory(path)]
    _print(asides)
    if not asides:
        options.current().note("nothing is set aside")


@command.command("export", cls=ExportCommand)
@click.argument("folder")
@click.option(
    "--undecided", is_flag=True, help="Include transactions whose outcome is not in the folder."
)
def export_command(folder: str, undecided: bool) -> None:
    """Print a folder's records as JSON lines, for flowlog produce --format jsonl.

    Aborted transactions are left out. The last records may never have been acknowledged, so their
    producer may have sent them again.
    """
    from flowlog.broker.storage.aside.committed import CommittedBatches
    from flowlog.broker.storage.lenient_scan import ReadOnlyFiles
    from flowlog.cli.common.output import utf8_stdout
    from flowlog.cli.common.record_text import record_json
    from flowlog.client.records import ReceivedRecord
    from flowlog.records.record import iter_records

    from .records import MAX_DECOMPRESSED_BYTES

    chosen = options.current()
    aside = _folder(folder)
    output = utf8_stdout()
    batches = CommittedBatches(ReadOnlyFiles(), aside, _in_directory(os.path.dirname(aside.path)))
    count = unsure_count = 0
    for batch in batches.read(with_undecided=undecided):
        for stored in iter_records(batch, max_decompressed_bytes=MAX_DECOMPRESSED_BYTES):
            if stored.offset >= aside.start_offset:
                record = ReceivedRecord(
                    topic=aside.topic,
                    partition=aside.partition,
                    offset=stored.offset,
                    timestamp_ms=stored.timestamp_ms,
                    key=stored.key,
                    value=stored.value,
                    headers=tuple(stored.headers),
                )
                output.write(record_json(record))
                count += 1
                unsure_count += stored.offset >= aside.high_watermark
    output.flush()
    chosen.note(f"exported {plural(count, 'record')} of {aside.name}")
    if unsure_count:
        chosen.note(
            f"the last {unsure_count:,} may not have been acknowledged, and been sent again"
        )
    if batches.aborted_count:
        chosen.note(f"left out {plural(batches.aborted_count, 'record')} of aborted transactions")
    if batches.undecided_count and not undecided:
        chosen.note(
            f"left out {plural(batches.undecided_count, 'record')} of transactions whose outcome is"
            " not here; --undecided includes them"
        )
    if batches.missing_count:
        chosen.note(f"{plural(batches.missing_count, 'offset')} damaged or compacted")
    if not aside.topic.startswith("__"):
        chosen.note(
            f"to write them back: flowlog produce {aside.topic} FILE -p {aside.partition} --format jsonl"
        )


@command.command("discard")
@click.argument("folders", nargs=-1, required=True, metavar="FOLDER...")
@click.option("--execute", is_flag=True, help="Delete them; without this they are only shown.")
def discard_command(folders: tuple[str, ...], execute: bool) -> None:
    """Delete set-aside records for good, which ends the alert."""
    from flowlog.broker.storage.aside.store import mark_deleted
    from flowlog.broker.storage.files.os_file_system import OsFiles

    chosen = options.current()
    files = OsFiles()
    asides = list({aside.path: aside for aside in map(_folder, folders)}.values())
    _print(asides)
    if not execute:
        chosen.note("nothing was changed. This may be the last copy; add --execute to delete it")
        return
    for aside in asides:
        files.remove_dir(mark_deleted(files, aside))
        files.sync_dir(os.path.dirname(aside.path))
    chosen.note(f"deleted {plural(len(asides), 'folder')}")


def _in_directory(path: str) -> list[Aside]:
    from flowlog.broker.storage.aside.folder import find_aside
    from flowlog.broker.storage.inspect.directory_facts import is_data_directory
    from flowlog.broker.storage.lenient_scan import ReadOnlyFiles

    files = ReadOnlyFiles()
    real = os.path.realpath(user_path(path))
    asides = find_aside(files, real) if os.path.isdir(real) else []
    if not asides and not (os.path.isdir(real) and is_data_directory(files, real)):
        raise ConfigError(f"{path} is not a data directory", hint="give the broker's --data-dir")
    return asides


def _folder(path: str) -> Aside:
    from flowlog.broker.storage.aside.folder import read_aside
    from flowlog.broker.storage.files.names import parse_aside_name
    from flowlog.broker.storage.lenient_scan import ReadOnlyFiles

    real = os.path.realpath(user_path(path))
    if not (os.path.isdir(real) and parse_aside_name(os.path.basename(real))):
        is_data = os.path.exists(f"{real}/meta.properties")
        raise ConfigError(
            f"{path} is not a folder with set-aside records",
            hint="their names end in -aside or -held, and they are on the broker's machine",
            try_command=f"flowlog log aside list {shlex.quote(path) if is_data else 'DATA_DIR'}",
        )
    return read_aside(ReadOnlyFiles(), real)


def _print(asides: list[Aside]) -> None:
    from flowlog.cli.common.output import Column, emit

    numbers = ("partition", "first_offset", "last_offset", "committed_below")
    columns = (
        Column("topic"),
        *(Column(name, "number") for name in numbers),
        Column("state"),
        Column("folder"),
    )
    emit(options.current(), columns, list(map(_row, asides)))


def _row(aside: Aside) -> dict[str, Any]:
    return {
        "topic": aside.topic,
        "partition": aside.partition,
        "first_offset": aside.start_offset,
        "last_offset": aside.end_offset - 1,
        "committed_below": aside.high_watermark,
        "state": "lost" if aside.is_reported else "held",
        "folder": aside.path,
    }

"""`flowlog log`: dumps, verifies and repairs a broker's log files, directly on disk."""

from __future__ import annotations

import os
from collections.abc import Iterator

import click

from flowlog.base.text_files import user_path
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, LocalCommand
from flowlog.cli.common.exits import ExitCode, report
from flowlog.cli.common.text import plural, short_size
from flowlog.errors import ConfigError, FlowlogError

from . import aside

path_argument = click.argument("paths", nargs=-1, required=True, metavar="PATH...")


class LogGroup(Group):
    """A group of commands that read files, and need no broker."""

    command_class = LocalCommand


@click.group("log", cls=LogGroup)
def command() -> None:
    """Inspect and verify log files without a broker."""


command.add_command(aside.command)


@command.command("dump")
@path_argument
@click.option("-r", "--records", is_flag=True, help="Include the records of each batch.")
@click.option("--offsets", is_flag=True, help="Decode __consumer_offsets records.")
@click.option("--metadata", is_flag=True, help="Decode metadata log records.")
def dump_command(paths: tuple[str, ...], records: bool, offsets: bool, metadata: bool) -> int:
    """Print what is in segments, indexes, snapshots and checkpoints.

    PATH is a file, a partition's folder (all its files) or a data directory (a row for each
    partition). Changes nothing, and checks nothing but checksums: see verify.
    """
    from flowlog.broker.storage.lenient_scan import ReadOnlyFiles

    from .dump import section_printer, sections
    from .records import decode_metadata, decode_offsets

    chosen = options.current()
    if offsets and metadata:
        raise click.UsageError("--offsets and --metadata are mutually exclusive")
    decoder = decode_offsets if offsets else decode_metadata if metadata else None
    with_records = records or decoder is not None
    show = section_printer(chosen, with_records=with_records)
    files = ReadOnlyFiles()
    is_whole = True
    try:
        for path in _absolute(paths):
            for section in sections(files, path, with_records=with_records, decoder=decoder):
                try:
                    show.section(section)
                except BrokenPipeError:
                    raise
                except (FlowlogError, OSError) as error:  # The next file may be readable.
                    report(error)
                    is_whole = False
    finally:
        show.close()
    return ExitCode.OK if is_whole else ExitCode.FAILED


@command.command("verify")
@path_argument
@click.option("-r", "--records", is_flag=True, help="Also decode every record.")
@click.option("--compacted", is_flag=True, help="Allow offset gaps under any cleanup policy.")
def verify_command(paths: tuple[str, ...], records: bool, compacted: bool) -> int:
    """Check files, partitions' folders or data directories; exits with 1 if anything is wrong.

    Prints a line for each finding: file, position in bytes, problem. Reads every batch's checksum,
    and checks offsets, leader epochs, indexes, snapshots and checkpoints against the batches.
    Changes nothing and takes no lock, so the broker can keep running.
    """
    from flowlog.broker.storage.inspect.findings import Tally

    from .verify import findings, print_findings

    chosen = options.current()
    tally = Tally()
    found = findings(
        chosen, _absolute(paths), decode_records=records, is_compacted=compacted, tally=tally
    )
    count = print_findings(chosen, found)
    batches = "1 batch" if tally.batch_count == 1 else f"{tally.batch_count:,} batches"
    chosen.note(
        f"{plural(tally.segment_count, 'segment')}, {batches}, {short_size(tally.size_bytes)}: "
        + (plural(count, "finding") if count else "nothing is wrong")
    )
    if tally.tiered_count:
        chosen.note(f"the remote part of {plural(tally.tiered_count, 'log')} was not checked")
    for lost in tally.lost:
        chosen.note(
            f"{lost.path}: offsets {lost.start} to {lost.end - 1} are lost, those before them and "
            f"from {lost.end} on can be read"
        )
    if tally.lost:
        chosen.note(
            "readers of lost offsets get CORRUPT_MESSAGE and can skip them with flowlog groups"
            " reset; flowlog log salvage removes the damage permanently"
        )
    return ExitCode.FAILED if count else ExitCode.OK


@command.command("salvage")
@path_argument
@click.option(
    "--execute", is_flag=True, help="Apply the change; without this only the damage is shown."
)
def salvage_command(paths: tuple[str, ...], execute: bool) -> int:
    """Remove damaged batches from logs, so that consumers skip them and compaction resumes.

    PATH is a data directory or a partition's folder in one. Its broker has to be stopped: the
    logs are opened as the broker opens them. With --execute damaged segments are rewritten with
    their valid batches; the damaged bytes are kept beside them, in .cut files.
    """
    from flowlog.cli.common.output import emit

    from .salvage import COLUMNS, salvage

    chosen = options.current()
    rows = [row for path in _absolute(paths) for row in salvage(path, execute=execute)]
    emit(chosen, COLUMNS, rows)
    if rows:
        lost_count = sum(row["last_lost_offset"] - row["first_lost_offset"] + 1 for row in rows)
        chosen.note(f"the damage covers up to {plural(lost_count, 'record')}")
    if execute:
        chosen.note("the damage was removed" if rows else "there was nothing to do")
        return ExitCode.OK
    chosen.note(
        "nothing was changed; add --execute to discard these offsets" if rows else "no damage"
    )
    return ExitCode.FAILED if rows else ExitCode.OK


def _absolute(paths: tuple[str, ...]) -> Iterator[str]:
    for path in paths:
        real = os.path.realpath(user_path(path))
        if not os.path.exists(real):
            raise ConfigError(f"there is no {path}")
        yield real

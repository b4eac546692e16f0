"""`flowlog backups`: list, verify and prune a cluster's backups in a folder or on S3."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, LocalCommand
from flowlog.cli.common.output import Column, emit
from flowlog.cli.common.text import short_size
from flowlog.errors import FlowlogError

from .backup import COLUMNS, opened, row_of, shown

if TYPE_CHECKING:
    from flowlog.backup.manifest import File

VERIFIED: Final = (Column("backup", "number"), Column("state"), Column("problem"))


class _Group(Group):
    """A group of commands that do not connect to a cluster."""

    command_class = LocalCommand
    connects = False


@click.group("backups", cls=_Group)
def command() -> None:
    """List, verify and prune the backups in a folder or on S3."""


@command.command("list")
@click.argument("place", metavar="TARGET")
def list_command(place: str) -> None:
    """List the finished backups, oldest first."""
    from flowlog.backup.errors import DamagedError

    rows = []
    damage = None
    with opened(place) as target:
        for number in target.existing_numbers():
            try:
                rows.append(row_of(target.manifest(number)))
            except DamagedError as error:
                damage = error
    emit(options.current(), COLUMNS, rows)
    if damage is not None:
        raise damage


@command.command("verify")
@click.argument("place", metavar="TARGET")
@click.option("--backup", "number", type=click.IntRange(1), help="This one (default: the newest).")
@click.option("--all", "is_all", is_flag=True, help="Every backup; a shared file is read once.")
def verify_command(place: str, number: int | None, is_all: bool) -> None:
    """Read every file of a backup, and check its size and checksum."""
    from flowlog.backup.errors import DamagedError

    if is_all and number:
        raise click.UsageError("give --backup or --all, not both")
    problems: dict[int, list[str]] = {}
    known: dict[File, str] = {}
    with opened(place) as target, shown("verifying (MB)") as done:
        numbers = target.existing_numbers()
        for backup in numbers if is_all else [number or numbers[-1]]:
            try:
                problems[backup] = target.verify(target.manifest(backup), done, known)
            except DamagedError as error:
                problems[backup] = [str(error)]
    rows = [
        {"backup": backup, "state": "damaged" if problem else "intact", "problem": problem or None}
        for backup, its_problems in problems.items()
        for problem in its_problems or [""]
    ]
    emit(options.current(), VERIFIED, rows)
    if damaged := [backup for backup, its_problems in problems.items() if its_problems]:
        raise FlowlogError(
            f"backup {damaged[-1]} is damaged: {problems[damaged[-1]][0]}",
            code="BACKUP_DAMAGED",
            hint="take another with `flowlog backup --full`: an increment may reuse damaged files",
        )


@command.command("prune")
@click.argument("place", metavar="TARGET")
@click.option("--keep", type=click.IntRange(1), required=True, help="How many of the newest stay.")
@click.option("--apply", is_flag=True, help="Remove them; without it, only say what would go.")
def prune_command(place: str, keep: int, apply: bool) -> None:
    """Remove old backups, and the files that no other needs. The newest is verified first."""
    with opened(place) as target, shown("verifying (MB)") as done:
        pruned = target.prune(keep, done, apply=apply)
    chosen = options.current()
    emit(chosen, VERIFIED[:1], [{"backup": number} for number in pruned.numbers])
    what = (
        f"{len(pruned.numbers)} backup(s) and {pruned.file_count} file(s)"
        f" with {short_size(pruned.size_bytes)}"
    )
    chosen.note(f"removed {what}" if apply else f"--apply would remove {what}")

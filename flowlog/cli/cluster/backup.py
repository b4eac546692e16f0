"""`flowlog backup`: back up a running cluster to a *target*, which is a folder or an S3 prefix.

`flowlog backups` and `flowlog restore` share its helpers, which open a target and show progress.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.output import Column, emit
from flowlog.cli.common.progress import progress
from flowlog.errors import FlowlogError

if TYPE_CHECKING:
    from flowlog.backup.manifest import Manifest
    from flowlog.backup.target import Progress, Target

COLUMNS: Final = (
    Column("backup", "number"),
    Column("time"),
    Column("topics", "count"),
    Column("partitions", "count"),
    Column("size_bytes", "bytes"),
    Column("copied_bytes", "bytes"),
)


@click.command("backup", cls=Command)
@click.argument("place", metavar="TARGET")
@click.option("--full", is_flag=True, help="Copy everything, and rely on no earlier backup.")
@click.option("--verify", is_flag=True, help="Then read the whole backup, and check it.")
def command(place: str, full: bool, verify: bool) -> None:
    """Back up a running cluster to TARGET, a folder or S3.

    TARGET is a folder or s3://bucket/prefix, and holds the backups of one cluster. Only what the
    last backup lacks is copied. Writes pause for a moment, and no transaction is half there.
    """
    from flowlog.backup.errors import DamagedError
    from flowlog.backup.reporting import report_backup
    from flowlog.backup.taking import take_backup

    chosen = options.current()
    started_s = time.monotonic()
    with opened(place) as target:
        settings = chosen.settings()
        with shown("copying (MB)") as done:
            taken = take_backup(settings, target, is_full=full, progress=done, notice=chosen.note)
        number = taken.manifest.number
        if verify:
            with shown("verifying (MB)") as done:
                problems = target.verify(target.manifest(number), done)
            if problems:
                error = DamagedError(f"backup {number}", f"is damaged: {problems[0]}")
                error.hint = "take another with --full"
                raise error
    report_backup(settings, taken.manifest, chosen.note)
    emit(chosen, COLUMNS, [row_of(taken.manifest)])
    paused = f"; writes paused for {taken.paused_s * 1000:.0f} ms" if taken.paused_s else ""
    verified = " and verified" if verify else ""
    chosen.note(
        f"backup {number} was made{verified} in {time.monotonic() - started_s:.1f} s{paused}"
    )


def row_of(manifest: Manifest) -> dict[str, Any]:
    return {
        "backup": manifest.number,
        "time": f"{datetime.fromtimestamp(manifest.time_ms / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}",
        "topics": len({partition.topic_id for partition in manifest.partitions}),
        "partitions": len(manifest.partitions),
        "size_bytes": manifest.size_bytes,
        "copied_bytes": manifest.copied_bytes,
    }


@contextmanager
def opened(place: str) -> Iterator[Target]:
    """Open a backup target. Meanwhile SIGTERM acts as Ctrl-C does, so its lock is released."""
    from flowlog.backup.target import Target
    from flowlog.base.object_store import ObjectStoreError, StoreBusyError
    from flowlog.base.object_store.places import open_store

    is_main = threading.current_thread() is threading.main_thread()
    before = signal.signal(signal.SIGTERM, signal.default_int_handler) if is_main else None
    try:
        with closing(open_store(place)) as store:
            yield Target(store)
    except StoreBusyError as error:
        hint = "try again when the other backup or prune has ended"
        raise FlowlogError(str(error), code="BACKUP_BUSY", hint=hint) from error
    except ObjectStoreError as error:
        raise FlowlogError(str(error), code="BACKUP_STORAGE", hint=error.hint) from error
    finally:
        if before is not None:
            signal.signal(signal.SIGTERM, before)


@contextmanager
def shown(what: str) -> Iterator[Progress]:
    """A progress bar in megabytes."""
    from flowlog.backup.target import Progress

    done = Progress()
    with progress(
        what,
        lambda: done.done_bytes // 10**6,
        lambda: max(done.total_bytes, done.done_bytes) // 10**6,
    ):
        yield done

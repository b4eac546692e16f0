"""`flowlog restore`: make a broker's data directory from a backup."""

from __future__ import annotations

import shlex
from contextlib import closing, nullcontext
from pathlib import Path

import click

from flowlog.base.logs import escaped, say
from flowlog.cli.common import options
from flowlog.cli.common.commands import LocalCommand
from flowlog.cli.common.output import emit
from flowlog.errors import FlowlogError

from .backup import COLUMNS, opened, row_of, shown


@click.command("restore", cls=LocalCommand)
@click.argument("place", metavar="TARGET")
@click.option("--data-dir", metavar="DIR", required=True, help="A new or empty directory.")
@click.option("--backup", "number", type=click.IntRange(1), help="This one (default: the newest).")
@click.option(
    "--node-id", type=click.IntRange(0, 2**31 - 1), default=1, help="The broker's id (default 1)."
)
@click.option(
    "--remote-storage",
    metavar="URL",
    help="A new prefix or folder for the tiered topics. Without it, they become ordinary topics.",
)
def command(
    place: str, data_dir: str, number: int | None, node_id: int, remote_storage: str | None
) -> None:
    """Make the data directory of a first broker from a backup.

    TARGET is a folder or s3://bucket/prefix. The broker has the only replica of every partition,
    and others then join it. Transactions that were open are aborted.
    """
    from flowlog.backup.restoring import restore
    from flowlog.base.object_store.places import open_store

    if not data_dir:
        raise click.UsageError("--data-dir is empty")
    remote = nullcontext() if remote_storage is None else closing(open_store(remote_storage))
    with remote as store, opened(place) as target, shown("restoring (MB)") as done:
        manifest = target.manifest(number)
        try:
            restore(
                target,
                manifest,
                Path(data_dir),
                node_id=node_id,
                progress=done,
                store=store,
                notice=lambda text: say(f"warning: {text}"),
            )
        except OSError as error:
            raise FlowlogError(
                f"cannot restore into {data_dir}: {error}", code="STORAGE"
            ) from error
    chosen = options.current()
    emit(chosen, COLUMNS, [row_of(manifest)])
    chosen.note("the restored cluster has a new id, so back it up to a new target")
    words = ["flowlog", "broker", "--data-dir", data_dir, "--node-id", str(node_id)]
    if remote_storage:
        words += ["--remote-storage", remote_storage]
    for name, value in sorted(manifest.broker_settings.items()):
        words += ["-X", f"{name}={value}"]
    if manifest.broker_settings or not chosen.quiet:  # The default retention may delete records.
        say(f"restored backup {manifest.number}. Start it with the old cluster's settings:")
        say(escaped(f"  {shlex.join(words)}"))

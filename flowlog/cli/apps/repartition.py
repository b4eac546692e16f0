"""`flowlog app repartition`: move an app's state to more partitions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import is_code, load_app_with_login
from flowlog.cli.common.output import Column, emit
from flowlog.cli.common.progress import progress
from flowlog.client.errors import ClientError
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.repartition.repartition import (
    apply_repartition,
    prepare_repartition,
)
from flowlog.streams.control.commands.repartition.repartition_plan import (
    RepartitionPlan,
    order_warnings,
)
from flowlog.streams.progress.writers import WRITERS_MAX
from flowlog.streams.transports.direct.transport import admin_of

from .planned import carry_out, plan_options

COLUMNS = (
    Column("action"),
    Column("topic"),
    Column("from", "number"),
    Column("to", "number"),
    Column("records", "count"),
)


@click.command("repartition", cls=Command)
@click.argument("app")
@click.argument("partitions", type=click.IntRange(1, WRITERS_MAX))
@plan_options
def repartition_command(app: str, partitions: int, yes: bool, dry_run: bool) -> None:
    """Move APP's state to PARTITIONS partitions, a multiple of their present number.

    APP is the code that its workers last ran, and they must have stopped. Producers may go on. Its
    input topics are not changed; afterwards they may have any number of partitions.
    """

    if not is_code(app):
        raise ConfigError(
            "repartitioning needs the app's code to find the key of each row",
            hint="give APP as module:attr or file.py",
        )
    chosen = options.current()
    admin = admin_of(chosen.cluster())
    topology = load_app_with_login(app).topology()
    command = prepare_repartition(admin, topology, partitions)
    plan = command.plan
    name = topology.app
    emit(chosen, COLUMNS, list(_plan_rows(plan)))
    if plan.is_empty:
        chosen.note(f"the state of {name} has {partitions} partitions already")
        return
    for number, (_, count) in plan.tasks.items():
        if count != partitions:
            topics = ", ".join(plan.topology.sub_topologies[number].topics)
            chosen.note(f"the code fixes the partitions of {topics} at {count}")
    for topic in plan.move.placement.direct:
        chosen.note(
            f"the first steps on {topic} have no state, and one task for each of its partitions"
        )
    for warning in order_warnings(plan):
        chosen.note(f"warning: {warning}")

    def apply_with_bar(plan: RepartitionPlan) -> None:
        counts = list[int]()
        total = sum(plan.facts.record_counts.values())
        try:
            with progress("moving state", lambda: sum(counts), total):
                apply_repartition(admin, plan, counts.append)
        except ClientError as error:
            error.hint = "run the same command again; until then workers may refuse to start"
            raise

    warning = f"the partitions of {name} cannot be merged again"
    carry_out(replace(command, apply=apply_with_bar), name, warning, yes=yes, dry_run=dry_run)
    next_step = (
        f"go on with {chosen.completed('flowlog worker APP')}"
        if chosen.data_dir
        else "start its workers"
    )
    chosen.note(f"the state of {name} has {partitions} partitions; {next_step}")


def _plan_rows(plan: RepartitionPlan) -> Iterator[dict[str, Any]]:
    for topic, count in plan.topics.items():
        before = plan.move.counts.get(topic)
        records = plan.facts.record_counts.get(topic)
        action = "create" if before is None else "grow" if records is None else "split"
        yield {"action": action, "topic": topic, "from": before, "to": count, "records": records}

"""The client side of `app.forget`, which erases a key's data from an app's tables. It blocks."""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Any

from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.forget.forget import prepare_forget
from flowlog.streams.control.commands.forget.forget_plan import ForgetStep, plan_forget
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import StateError
from flowlog.streams.queries.reading import encode_key
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.topology import Topology

from .calls import catching_up
from .catching_up import CatchUp
from .connection import Connection
from .kafka import KafkaConnection


def forget(
    connection: Connection,
    key: Any,
    tables: Collection[Any] | None,
    within: Duration,
    *,
    dry_run: bool,
) -> list[ForgetStep]:
    """See `App.forget`."""
    connection.check_open()
    if tables is not None and not (isinstance(tables, list | tuple | set | frozenset) and tables):
        raise ConfigError(
            f"tables={tables!r}", hint="a list of tables or names; leave it out for all"
        )
    names = [str(getattr(table, "name", table)) for table in tables or ()]
    if isinstance(key, bytes):
        text = key.decode(errors="surrogateescape")
    elif key is None:
        text = ""
    else:
        text = str(key)
    admin = connection.admin
    topology = connection.topology
    timeout_s = to_ms(within) / 1000
    end_s = time.monotonic() + timeout_s
    progress = list[str]()

    def pause(duration_s: float) -> None:
        connection.check_open()
        if time.monotonic() > end_s:
            raise ClientError(
                f"{topology.app} has not forgotten the key in {timeout_s:g} s: {progress[-1]}",
                code=TIMED_OUT,
                hint="the workers will still erase it; call forget again to wait for them",
            )
        connection.let_workers_run(duration_s)

    with connection.administering():
        plan = plan_forget(topology, text, lambda node: encode_key(node, key), names)
        try:
            command = prepare_forget(admin, topology, plan, pause, progress.append)
        except StateError as error:
            if error.code not in ("APP_REPLACED", "APP_NOT_REBUILT"):
                raise
            raise StateError(
                f"{error}, so this code cannot tell which tables have the key; nothing is erased",
                code=error.code,
                hint="call forget with the live version's code, or give that to flowlog app forget",
            ) from None
        if not dry_run:
            run_command(command)
    if isinstance(connection, KafkaConnection) and not dry_run:
        left_s = round(max(0.0, end_s - time.monotonic()), 1)
        skipped = _topics_that_only_lag(topology, command.plan.request.tables)
        wait = CatchUp(
            connection,
            connection.queries,
            left_s,
            sinks=True,
            closes_windows=False,
            skipped=skipped,
        )
        try:
            with catching_up(wait) as done:
                done.result()
        except ClientError as error:
            if error.code != TIMED_OUT:
                raise
            raise ClientError(
                f"{topology.app} has erased the key, but derived tables and sinks may not have its"
                f" deletes after {timeout_s:g} s: waiting for {wait.waits_for}",
                code=TIMED_OUT,
                hint="the workers go on; call forget again to wait for them",
            ) from None
    return list(command.plan.steps)


def _topics_that_only_lag(topology: Topology, erased: Collection[str]) -> set[str]:
    """The outboxes, and the repartition topics behind them that carry no deletes of these stores."""
    writes = [written for task in topology.sub_topologies for written in task.writes]
    lagging = steps_from(*(written.node for written in writes if written.node.is_outbox))
    stores = (node.served_step for _, node in topology.stores() if not node.served_step.events)
    deleting = [step for step in stores if step.name in erased or step not in lagging]
    lagging -= steps_from(*deleting)
    needed = {written.topic.name for written in writes if written.node not in lagging}
    return {written.topic.name for written in writes} - needed

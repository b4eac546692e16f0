"""Resets an app: its next worker recomputes every table, from the start or from a given time.

A reset has several steps, and any of them may fail. The topic `APP.flowlog-reset` exists from the first
to the last, and no worker starts meanwhile. Nor does another reset; see `reset_lock`.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from flowlog.client.cluster import Cluster
from flowlog.client.configs import settings_of
from flowlog.client.errors import ClientError
from flowlog.client.groups import alter_offsets, delete_group
from flowlog.client.offsets import Partition, end_offsets, partitions_of, start_offsets
from flowlog.client.positions import Anchor, Position, resolve
from flowlog.client.topics import delete_topic
from flowlog.streams.errors import StateError
from flowlog.streams.state.rocks import delete_stores
from flowlog.streams.stored.positions import NOTHING_READ
from flowlog.streams.topology.names import reset_topic
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.kafka.sender import end_transaction_of

from .inventory import Inventory, kind_of, members_of
from .reset_lock import Attempt, ResetLock, read_attempts

log: Final = logging.getLogger("flowlog.streams.reset")


@dataclass(frozen=True, slots=True)
class ResetPlan:
    """What a reset does.

    topics: internal topics to delete.
    sources: topics whose committed offsets are deleted.
    offsets: where the next worker begins instead of at the start.
    state: local store folders to delete. Workers on other machines discard their stores when they
        find the changelogs gone.
    rewritten: the sources whose records the app writes again.
    skipped: those of them that are read from their end.
    """

    app: str
    topics: tuple[str, ...]
    sources: tuple[str, ...]
    offsets: Mapping[Partition, int]
    state: tuple[Path, ...]
    producers: tuple[str, ...]
    rewritten: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the app has nothing to be reset."""
        return not (self.topics or self.sources or self.state)


def plan_reset(
    cluster: Cluster,
    inventory: Inventory,
    begin: Position,
    *,
    topology: Topology | None,
    state_dir: Path,
    own_topics: Literal["skip", "reread"] | None = None,
) -> ResetPlan:
    """Plan a reset without changing anything.

    `own_topics`: what to do with the old records of topics that the app both writes and reads.

    Raises:
        StateError: workers of the app are running, or `own_topics` is needed. Only "reread" allows
            that commands are sent again.
    """
    refuse_running(cluster, inventory)
    cluster.refuse_hidden(inventory.unlisted_topics)
    attempts = read_attempts(cluster, inventory.app) if inventory.is_resetting else []
    left = {topic for one in attempts for topic in one.topics} & inventory.partition_counts.keys()
    own = {*inventory.internal_topics, *inventory.abandoned_topics, *inventory.cron_topics, *left}
    own_inputs = _own_inputs(inventory, attempts, topology)
    committed = {topic for topic, _ in inventory.positions} | own_inputs
    if topology is not None:
        committed |= set(topology.source_topics())
    sources = sorted((committed & inventory.partition_counts.keys()) - own)
    offsets: Mapping[Partition, int] = {}
    if begin.anchor is not Anchor.START:
        moved = sorted(set(sources) - _whole_topics(topology))
        wanted = [part for topic in moved for part in partitions_of(cluster, topic)]
        offsets = resolve(cluster, begin, wanted)
    app = inventory.app
    _refuse_repeated_commands(inventory, own_topics)
    rewritten = sorted(own_inputs.intersection(sources))
    if rewritten and own_topics is None and begin.anchor is not Anchor.END:
        raise StateError(
            f"{app} writes {', '.join(rewritten)} again after a reset, and also reads it: the"
            " records would count twice",
            code="OWN_TOPIC_REREAD",
            hint="--own-topics skip ignores the old records, which is right if only this app"
            " writes them; --own-topics reread counts them too",
        )
    skipped = rewritten if own_topics == "skip" else []
    for topic in skipped:
        offsets = {**offsets, **end_offsets(cluster, partitions_of(cluster, topic))}
    return ResetPlan(
        app,
        tuple(sorted(own)),
        tuple(sources),
        offsets,
        state_folders(state_dir, app),
        inventory.producers,
        tuple(rewritten),
        tuple(skipped),
    )


def _refuse_repeated_commands(inventory: Inventory, own_topics: str | None) -> None:
    senders = {name for one in inventory.positions.values() for name in one.command_senders}
    if senders and own_topics != "reread":
        raise StateError(
            f"after a reset, {', '.join(sorted(senders))} would send the commands of timers, tables"
            " or topics again, and their events would be stored twice",
            code="COMMANDS_REPEATED",
            hint="raise the app's version= and run flowlog app rebuild, which sends none again but"
            " refuses wall-clock timers; or pass --own-topics reread if these commands have an id="
            " or are safe to repeat",
        )


def _own_inputs(
    inventory: Inventory, attempts: Sequence[Attempt], topology: Topology | None
) -> set[str]:
    """The topics that the app writes and reads as streams. A table's rows are only overwritten."""
    committed = {topic for one in inventory.positions.values() for topic in one.own_inputs}
    committed |= {topic for attempt in attempts for topic in attempt.rewritten}
    if topology is None:
        return committed
    return (committed | topology.own_inputs()) & topology.stream_topics()


def _whole_topics(topology: Topology | None) -> set[str]:
    """The topics of tables and aggregates: those need every record, however old."""
    if topology is None:
        return set()
    tables = topology.table_topics()
    return tables.union(*topology.aggregate_topics())


def shortened(cluster: Cluster, topics: Collection[str]) -> list[str]:
    """The topics whose earliest records were deleted, so recomputed tables will miss them."""
    parts = [part for topic in topics for part in partitions_of(cluster, topic)]
    return sorted({part.topic for part, start in start_offsets(cluster, parts).items() if start})


def compacted(cluster: Cluster, topics: Collection[str]) -> list[str]:
    """The topics that keep only the last record of each key."""
    return sorted(
        t for t in topics if "compact" in settings_of(cluster, t).get("cleanup.policy", "")
    )


def state_folders(state_dir: Path, app: str) -> tuple[Path, ...]:
    """Where workers of this machine keep an app's tables."""
    folders = (state_dir / app, *state_dir.glob(f"worker-*/{app}"))
    return tuple(path for path in folders if path.is_dir())


def refuse_running(cluster: Cluster, inventory: Inventory) -> None:
    """Raises StateError, APP_RUNS, with the workers' addresses."""
    members = members_of(cluster, inventory.app)
    if not members:
        return
    owners = {one.owner for one in inventory.positions.values() if one.producer or one.owner}
    where = ", ".join(sorted(owners - {""}) or sorted({member.host for member in members}))
    count, verb = ("1 worker", "is") if len(members) == 1 else (f"{len(members)} workers", "are")
    raise StateError(
        f"{count} of {inventory.app} {verb} running ({where})",
        code="APP_RUNS",
        hint="stop them first; a killed worker leaves the group after a few seconds",
        try_command=f"flowlog groups members {inventory.app}",
    )


def execute_reset(cluster: Cluster, plan: ResetPlan) -> None:
    """Execute the plan.

    Raises:
        ClientError: the cluster refuses; running the reset again resumes it.
        StateError: another reset runs; or another process holds a local store, and the app can go on
            as it is.
    """
    lock = ResetLock(cluster, plan.app, topics=plan.topics, rewritten=plan.rewritten)
    lock.wait_until_free()
    for folder in plan.state:  # First, so that a store in use does not leave the app locked.
        delete_stores(folder)
    lock.take()
    try:
        left = set(plan.topics).intersection(cluster.topic_names())
        delete_resources(
            cluster, plan.app, topics=left, producers=plan.producers, before_step=lock.keep
        )
        if plan.offsets:
            lock.keep()
            metadata = dict.fromkeys(plan.offsets, NOTHING_READ)
            alter_offsets(cluster, plan.app, plan.offsets, metadata)
        lock.keep()
        _delete_topics(cluster, [reset_topic(plan.app)], lambda: None)
    except BaseException:
        lock.release()
        raise


def delete_resources(
    cluster: Cluster,
    app: str,
    *,
    topics: Collection[str],
    producers: Collection[str],
    before_step: Callable[[], None] = lambda: None,
) -> None:
    """Delete the app's group and these topics. Raises `ClientError`, and what `before_step` raises.

    Changelogs go last: if this is interrupted, a worker refuses state that has no offsets.
    """
    for producer in producers:  # fence killed workers, which may still be alive
        before_step()
        end_transaction_of(cluster.settings, producer)
    before_step()
    try:
        delete_group(cluster, app)
    except ClientError as error:
        if error.code != "GROUP_NOT_FOUND":
            raise
    in_order = sorted(topics, key=lambda topic: (kind_of(app, topic) == "changelog", topic))
    _delete_topics(cluster, in_order, before_step)


def _delete_topics(
    cluster: Cluster, topics: Sequence[str], before_step: Callable[[], None]
) -> None:
    """Waits until they are gone, so that a worker started right away does not see them."""
    for topic in topics:
        before_step()
        delete_topic(cluster, topic)
    deadline_s = time.monotonic() + cluster.timeout_s
    while left := set(topics).intersection(cluster.topic_names()):
        if time.monotonic() > deadline_s:
            raise ClientError(f"topic {min(left)} is still there", code="TIMED_OUT")
        before_step()
        time.sleep(0.05)

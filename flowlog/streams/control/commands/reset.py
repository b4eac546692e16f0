"""Resets an app: its next worker recomputes every table, from the start or from a given time.

A reset has several steps, and any of them may fail. The topic `APP.flowlog-reset` exists from the first
to the last, and no worker starts meanwhile. Nor does another reset; see `reset_lock`.

A *placement* says how the app's state is partitioned, and changes with `flowlog app repartition`. The
*inventory* is what the app has on its cluster: its commits and its topics.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from flowlog.client.errors import ClientError
from flowlog.client.groups import GroupMember
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.reading.positions import Anchor, Position
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.open_calls import unread_events
from flowlog.streams.control.checks.state_changes import event_problems
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.connector_log import note_repeated_results
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.logs.placement_log import PlacementEntry, PlacementLog, as_placed
from flowlog.streams.control.logs.reset_lock import Attempt, ResetLock, read_attempts
from flowlog.streams.control.planning.carried_letters import inputs_after_reset
from flowlog.streams.control.resources.input_holds import release_topics
from flowlog.streams.control.resources.inventory import (
    Inventory,
    kind_of,
    state_folders,
    take_inventory,
)
from flowlog.streams.control.resources.letters import (
    READ_AGAIN,
    AppLetters,
    open_letters,
    read_again,
    refuse_unsent_commands,
)
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.state.rocks_folders import delete_stores
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.positions import NOTHING_READ
from flowlog.streams.topology.graph.names import (
    CRON_SUFFIX,
    ROUTED_SUFFIX,
    application_id,
    changelog_topic,
    is_outbox_topic,
    name_and_version,
    reset_topic,
)
from flowlog.streams.topology.identity.definition import Definition, output_topics
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import Topology

from .driver import PlannedCommand
from .reset_sinks import ClearedSink, clear_sink, sinks_to_clear

OwnTopics = Literal["skip", "reread"] | None
FROM_START: Final = Position(Anchor.START)


@dataclass(frozen=True, slots=True)
class ResetFacts:
    """The facts about an app and its cluster from which a reset is planned.

    attempts: of a reset that has begun and not ended.
    ranges: of the partitions of the topics that the app reads.
    begins: where `begin` is in these partitions; empty for the start.
    live: the inventory of the live version, if the code has another version.
    placement: the one that the app has now.
    definitions: its definition log, which the inventory has only with the code.
    has_compacted_streams: compaction may have removed records that a table has counted.
    erased_count: how many keys the app has forgotten.
    uncalled: a repartition topic with events that an async step has yet to get; "" if there is none.
    """

    inventory: Inventory
    topology: Topology | None
    begin: Position
    members: Sequence[GroupMember]
    attempts: Sequence[Attempt]
    letters: Sequence[Letter]
    ranges: Mapping[Partition, OffsetRange]
    begins: Mapping[Partition, int]
    state: tuple[Path, ...]
    live: Inventory | None
    placement: Placement = field(default_factory=Placement)
    definitions: Sequence[Definition] = ()
    has_compacted_streams: bool = False
    erased_count: int = 0
    uncalled: str = ""


@dataclass(frozen=True, slots=True)
class ResetPlan:
    """The plan of a reset: what it deletes, and where the next worker begins.

    topics: internal topics to delete.
    sources: topics whose committed offsets are deleted.
    offsets: where the next worker begins instead of at the start.
    state: local store folders to delete. Workers on other machines discard their stores when they
        find the changelogs gone.
    rewritten: the sources whose records the app writes again.
    skipped: those of them that are read from their end.
    placement: the app's new one; None if it stays.
    cleared: the sinks of tables, which get a delete for each row. There are none unless all input is
        read again, because a target may then have the only copy of a row.
    kept_topics, kept_steps: for a recompute; see `KeptResults`.
    """

    app: str
    topics: tuple[str, ...]
    sources: tuple[str, ...]
    offsets: Mapping[Partition, int]
    state: tuple[Path, ...]
    producers: tuple[str, ...]
    rewritten: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    topology: Topology | None = None
    placement: Placement | None = None
    cleared: tuple[ClearedSink, ...] = ()
    kept_topics: Collection[str] = ()
    kept_steps: Collection[str] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the app has nothing to be reset."""
        return not (self.topics or self.sources or self.state)


def prepare_reset(
    admin: Admin, survey: Callable[[], ResetFacts], own_topics: OwnTopics = None
) -> PlannedCommand[tuple[ResetFacts, ResetPlan], int]:
    """Plan a reset.

    `survey` calls `survey_reset`, also after the question: a worker may have run meanwhile.
    """

    def plan() -> tuple[ResetFacts, ResetPlan]:
        facts = survey()
        return facts, plan_reset(facts, own_topics)

    def apply(planned: tuple[ResetFacts, ResetPlan]) -> int:
        try:
            return apply_reset(admin, planned[1])
        except StateError:
            raise
        except FlowlogError as error:
            error.hint = (
                "run the reset again with the same options; until then workers may refuse to start"
            )
            error.try_command = ""
            raise

    return PlannedCommand(plan(), apply, plan_again=plan)


def survey_reset(
    admin: Admin,
    app: str,
    topology: Topology | None = None,
    begin: Position = FROM_START,
    state_dir: Path | None = None,
) -> ResetFacts:
    """Gather the facts for a reset, and change nothing. `app` is the application id."""
    placement = PlacementLog(admin, app).read().placement
    topology = topology and as_placed(admin, topology)
    name = name_and_version(app).name
    inventory = take_inventory(admin, app, topology)
    # Also without the code: the caller has then taken `app` from this log.
    versions = VersionLog(admin, name, refuses_hidden=True).refresh()
    live = application_id(name, versions.live) if topology else app
    admin.refuse_hidden(inventory.unlisted_topics)
    attempts = read_attempts(admin, app)
    read = {topic for topic, _ in inventory.positions} | _own_inputs(inventory, attempts, topology)
    read |= set(topology.source_topics() if topology else ())
    ranges = admin.offset_ranges(admin.partitions(read - _own_topics(inventory, attempts)))
    begins = {part: held.end for part, held in ranges.items() if begin.anchor is Anchor.END}
    if begin.anchor is Anchor.TIME:
        begins = admin.offsets_at(ranges, max(0, begin.number))
    # Without the app's code, only the names of its topics show that it may have an aggregate.
    has_commands = any(topic.endswith("-commands") for topic in read)
    letters = open_letters(admin, app, topology) if has_commands else ()
    members = admin.members(app)
    state = state_folders(state_dir, app)
    other = None if live == app else take_inventory(admin, live)
    has_sinks = any(topic.endswith("-sink") for topic in inventory.partition_counts)
    streams = {part.topic for part in ranges if has_sinks} - inventory.tables
    return ResetFacts(
        inventory,
        topology,
        begin,
        members,
        attempts,
        letters,
        ranges,
        begins,
        state,
        other,
        placement,
        inventory.definitions or (read_definitions(admin, app) if has_sinks else ()),
        any(
            "compact" in admin.topic_settings(topic).get("cleanup.policy", "") for topic in streams
        ),
        len({request.key for request in ErasureLog(admin, app).read().requests}),
        "" if members else next(_topics_with_uncalled_events(admin, inventory), ""),
    )


def _topics_with_uncalled_events(admin: Admin, inventory: Inventory) -> Iterator[str]:
    """An outbox whose task has never committed has them from its start."""
    positions = inventory.positions
    written = {topic for position in positions.values() for topic in position.sent}
    topics = {topic for (topic, _), position in positions.items() if position.acts_on_new_events}
    for part in admin.partitions(written & {*topics, *filter(is_outbox_topic, written)}):
        position = positions.get((part.topic, part.number))
        if next(unread_events(admin, part, position.offset if position else 0), None) is not None:
            yield part.topic


def plan_reset(facts: ResetFacts, own_topics: OwnTopics = None) -> ResetPlan:
    """Decide what a reset deletes, and where the app begins again.

    `own_topics`: what to do with the old records of topics that the app both writes and reads.

    Raises:
        StateError: the reset would lose or repeat something, or it is not possible now. Only "reread"
            allows that commands are sent again.
    """
    inventory = facts.inventory
    topology = facts.topology
    _refuse_other_version(inventory.app, facts.live)
    refuse_running(inventory, facts.members)
    if topology:
        for problem in event_problems(topology, inventory.definition):
            raise problem
    sources = sorted({part.topic for part in facts.ranges})
    app = inventory.app
    _refuse_lost_calls(inventory, facts.uncalled)
    _refuse_repeated_commands(inventory, own_topics)
    rewritten = sorted(_own_inputs(inventory, facts.attempts, topology).intersection(sources))
    if rewritten and own_topics is None and facts.begin.anchor is not Anchor.END:
        raise StateError(
            f"{app} writes {', '.join(rewritten)} again after a reset, and also reads it: the"
            " records would count twice",
            code="OWN_TOPIC_REREAD",
            hint="--own-topics skip ignores the old records, which is right if only this app"
            " writes them; --own-topics reread counts them too",
        )
    skipped = rewritten if own_topics == "skip" else []
    refuse_unsent_commands(app, facts.letters, "reset")
    whole = _whole_topics(topology)
    offsets = {part: offset for part, offset in facts.begins.items() if part.topic not in whole}
    offsets |= {part: held.end for part, held in facts.ranges.items() if part.topic in skipped}
    own = tuple(sorted(_own_topics(inventory, facts.attempts)))
    starts = [*offsets.values(), *(held.start for held in facts.ranges.values())]
    reads_all = bool(sources) and not any(starts) and not facts.has_compacted_streams
    return ResetPlan(
        app,
        own,
        tuple(sources),
        offsets,
        facts.state,
        inventory.producers,
        tuple(rewritten),
        tuple(skipped),
        topology,
        _next_placement(facts),
        tuple(sinks_to_clear(inventory, facts.definitions, topology)) if reads_all else (),
    )


def _next_placement(facts: ResetFacts) -> Placement | None:
    """The placement after the reset; None if it stays.

    Old records stay in their partitions, so a grown input must be routed after a reset too.
    """
    inventory = facts.inventory
    now = facts.placement
    counts = inventory.partition_counts
    grown = []
    direct = set()
    for (topic, _), position in inventory.positions.items():
        if kind_of(inventory.app, topic) or topic.endswith(CRON_SUFFIX) or topic not in counts:
            continue
        if not position.stores and not any(
            written.endswith(ROUTED_SUFFIX) for written in position.sent
        ):
            direct.add(topic)
        for store in position.stores:
            own = counts.get(changelog_topic(inventory.app, store), counts[topic])
            if counts[topic] > own:
                grown.append(counts[topic])
                _refuse_scattered_events(inventory, topic, own)
    for move in (attempt.move for attempt in facts.attempts if attempt.move):
        if move.placement.number > now.number:  # It may have grown an aggregate's topics.
            return Placement(now.number + 1, move.placement.partitions, move.placement.direct)
    if grown:
        return Placement(now.number + 1, max(now.partitions, *grown), tuple(sorted(direct)))
    return Placement(now.number + 1, now.partitions, now.direct) if now.by_crc32 else None


def _refuse_scattered_events(inventory: Inventory, topic: str, old_count: int) -> None:
    count = inventory.partition_counts[topic]
    outcomes = topic.removesuffix("events") + "outcomes"
    if count % old_count and (outcomes, 0) in inventory.positions:
        raise StateError(
            f"{topic} has grown from {old_count} to {count} partitions, which is not a multiple:"
            " after a reset its events would not be found",
            code="PARTITIONS_CHANGED",
            hint="move the state first; APP is the app's code",
            try_command=f"flowlog app repartition APP {-(-count // old_count) * old_count}",
        )


def connector_notes(plan: ResetPlan, topics: Collection[str]) -> Iterator[str]:
    """What a reset means for sources and sinks. Without the code, their topics give them away."""
    app = plan.app
    topology = plan.topology
    for name in (sink.name for sink in plan.cleared if sink.has_windows):
        yield f"warning: windows that are past their retention are not deleted from sink {name}. If the app no longer computes some of them, as after a change of ts=, run flowlog sink resync APP {name} afterwards"
    if topology is None:
        prefix = f"{name_and_version(app).name}-"
        if any(
            topic.startswith(prefix) and topic.endswith(("-positions", "-sink")) for topic in topics
        ):
            yield "sources keep their positions; sinks of steps and tables get all results again, except those of an aggregate's events"
        sinks = {topic for topic in topics if topic.startswith(prefix) and topic.endswith("-sink")}
        if sinks.difference(sink.topic for sink in plan.cleared):
            yield "warning: a sink that the plan does not clear keeps its old rows too. Afterwards run flowlog sink resync APP NAME for each such sink, with the app's file and the sink's name"
        return
    for connector in topology.connectors:
        if connector.kind == "source":
            yield f"source {connector.name} keeps its position: the app reads its topic again, not its origin"
        elif any(connector.name == cleared.name for cleared in plan.cleared):
            yield f"sink {connector.name} follows its table: its rows are deleted, and written again as they are recomputed. If foreign keys refer to its target, rows are only overwritten"
        elif connector.table is not None and output_topics(connector.table):
            yield f"warning: sink {connector.name} keeps the rows that are not computed again; to delete them, run flowlog sink resync APP {connector.name}"
        elif connector.repeats_after_reset:
            yield f"warning: sink {connector.name} gets all results again, and keeps its old rows too until flowlog sink resync APP {connector.name}"
        elif connector.owns_topic:
            yield f"sink {connector.name} gets no earlier events again: keep its target, or refill it with flowlog sink resync"


def _own_topics(inventory: Inventory, attempts: Sequence[Attempt]) -> set[str]:
    left = {
        topic for attempt in attempts for topic in attempt.topics
    } & inventory.partition_counts.keys()
    return {*inventory.internal_topics, *inventory.abandoned_topics, *inventory.cron_topics, *left}


def _refuse_other_version(app: str, live: Inventory | None) -> None:
    """Refuse to reset a version that is not live.

    Resetting a version that cannot start would look like a success and change nothing.
    """
    if live is None:
        return
    name, version = name_and_version(app)
    live_version = name_and_version(live.app).version
    if version < live_version or live.positions or live.is_resetting:
        raise StateError(
            f"this is version {version} of {name}, but version {live_version} is live",
            code="VERSION_NOT_LIVE",
            hint="to reset the live version, give the app's name instead of its code",
            try_command=f"flowlog app reset {name}",
        )


def _refuse_lost_calls(inventory: Inventory, uncalled: str) -> None:
    """After a reset, a step skips an aggregate's old events, or is told that it has had them before."""
    problem = uncalled and f"events wait in {uncalled} for their calls or commands"
    for (topic, _), position in inventory.positions.items():
        for step, calls in position.calls_of([topic]).items():
            if calls.has_records and calls.has_events:
                problem = f"events wait for the calls of {step}"
    if problem:
        raise StateError(
            f"{problem}, which a reset would leave out",
            code="STEP_CHANGED",
            hint="pause the callers, let a worker of the deployed code catch up, and stop it with"
            " SIGTERM. To drop the events, let the step's function return at once for that run",
        )


def _refuse_repeated_commands(inventory: Inventory, own_topics: str | None) -> None:
    senders = {
        name for position in inventory.positions.values() for name in position.command_senders
    }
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
    committed = {
        topic for position in inventory.positions.values() for topic in position.own_inputs
    }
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


def refuse_running(inventory: Inventory, members: Sequence[GroupMember]) -> None:
    """Raises StateError, APP_RUNS, with the workers' addresses."""
    if not members:
        return
    owners = {
        position.owner
        for position in inventory.positions.values()
        if position.producer or position.owner
    }
    where = ", ".join(sorted(owners - {""}) or sorted({member.host for member in members}))
    count, verb = ("1 worker", "is") if len(members) == 1 else (f"{len(members)} workers", "are")
    raise StateError(
        f"{count} of {inventory.app} {verb} running ({where})",
        code="APP_RUNS",
        hint="stop them first; a killed worker leaves the group after a few seconds",
        try_command=f"flowlog groups members {inventory.app}",
    )


def apply_reset(admin: Admin, plan: ResetPlan, steps: Iterable[Callable[[], object]] = ()) -> int:
    """Carry out a reset, and return how many dead letters it has dropped.

    Those are the letters whose records are read again.

    `steps` are taken while no worker can start, before any topic is deleted.

    Raises:
        ClientError: the cluster refuses; running the reset again resumes it.
        StateError: another reset runs; or another process holds a local store, and the app can go on
            as it is.
    """
    store = AppLetters(admin, plan.app, plan.topology)  # If ACLs hide them, nothing changes.
    lock = ResetLock(admin, plan.app, topics=plan.topics, rewritten=plan.rewritten)
    lock.wait_until_free()
    for folder in plan.state:  # First, so that a store in use does not leave the app locked.
        delete_stores(folder)
    lock.take()
    try:
        if plan.placement:  # Before the topics are gone that show the growth.
            with admin.transaction(plan.app):  # It ends that of a killed repartitioning.
                log = PlacementLog(admin, plan.app)
                log.prepare()
                log.append(PlacementEntry(plan.placement))
        for producer in plan.producers:  # Its transaction may hide changelog records and letters.
            lock.keep()
            admin.end_transaction_of(producer)
        _carry_letters(admin, plan.app, store, lock)
        for sink in plan.cleared:
            clear_sink(admin, plan.app, sink, lock.keep)
        for step in steps:
            lock.keep()
            step()
        left = set(plan.topics).intersection(admin.partition_counts())
        delete_resources(admin, plan.app, topics=left, producers=(), before_step=lock.keep)
        if plan.offsets:
            lock.keep()
            metadata = dict.fromkeys(plan.offsets, NOTHING_READ)
            admin.set_offsets(plan.app, plan.offsets, metadata)
        held = admin.offset_ranges(admin.partitions(plan.sources)).values()
        is_whole = not any(plan.offsets.values()) and not any(offsets.start for offsets in held)
        note_repeated_results(admin, plan.app, plan.kept_topics, is_whole=is_whole)
        count = _drop_letters(admin, plan, store, lock)
        unlock(admin, plan.app, lock)
    except BaseException:
        lock.release()
        raise
    return count


def unlock(admin: Admin, app: str, lock: ResetLock) -> None:
    """Let workers start again."""
    lock.keep()
    _delete_topics(admin, [reset_topic(app)], lambda: None)


def _carry_letters(admin: Admin, app: str, store: AppLetters, lock: ResetLock) -> None:
    """Store what the open letters' replays must know after the reset.

    Call it before the commits are deleted.
    """
    letters = [letter for letter in store.of_version(app, waits=False) if not letter.is_settled]
    inputs = inputs_after_reset(app, letters, admin.positions(app).values())
    lock.keep()
    store.carry(inputs)


def _drop_letters(admin: Admin, plan: ResetPlan, store: AppLetters, lock: ResetLock) -> int:
    """Drop the letters whose records are read again, since a replay would count them twice.

    Call it before workers may start, because new letters must stay.
    """
    letters = [
        letter
        for letter in store.read()
        if not (letter.is_settled or letter.exact_step in plan.kept_steps)
    ]
    ranges = admin.offset_ranges(
        admin.partitions({letter.origin[0] for letter in letters if letter.origin})
    )
    letters = read_again(
        letters, {**{part: held.start for part, held in ranges.items()}, **plan.offsets}
    )
    lock.keep()
    store.ask(letters, "dropped", READ_AGAIN)
    return len(letters)


def delete_resources(
    admin: Admin,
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
        admin.end_transaction_of(producer)
    before_step()
    try:
        admin.delete_group(app)
    except ClientError as error:
        if error.code != "GROUP_NOT_FOUND":
            raise
    release_topics(admin, app)
    in_order = sorted(topics, key=lambda topic: (kind_of(app, topic) == "changelog", topic))
    _delete_topics(admin, in_order, before_step)


def _delete_topics(admin: Admin, topics: Sequence[str], before_step: Callable[[], None]) -> None:
    """Delete topics and wait until they are gone, so that a worker started next does not see them."""
    for topic in topics:
        before_step()
        admin.delete_topic(topic)
    deadline_s = admin.clock.monotonic_s() + admin.settings.timeout_s
    while left := set(topics).intersection(admin.partition_counts()):
        if admin.clock.monotonic_s() > deadline_s:
            raise ClientError(f"topic {min(left)} is still there", code="TIMED_OUT")
        before_step()
        admin.clock.sleep(0.05)

"""`flowlog cluster`: inspect the brokers and the quorum, and move leaders and replicas.

Defined here: info, health, quorum, leaders, drain, reassign, set, throttle, unregister.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.base.clock import SystemClock
from flowlog.base.text_values import parse_size
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, emit, emit_document, table_section
from flowlog.cli.common.text import plural, short_size
from flowlog.errors import ConfigError, FlowlogError

from . import nodes as cluster_nodes
from . import recover as cluster_recover

if TYPE_CHECKING:
    from flowlog.client.admin.cluster_admin import (
        ClusterAdmin,
        ClusterState,
        Move,
        PartitionState,
        Problem,
    )
    from flowlog.client.admin.placement import Replicas, TopicPartition

METADATA_LAG_S = 15.0
"""A broker that has just got many replicas may be this far behind the controller."""
POLL_S: Final = 0.5
IN_SYNC: Final = "min.insync.replicas"
PROGRESS_INTERVAL_S: Final = 10.0
NODE_ID: Final = click.IntRange(0, 2**31 - 1)

BROKER_COLUMNS = (
    Column("broker", "number"),
    Column("address"),
    Column("rack"),
    Column("state"),
    Column("leads", "number"),
    Column("replicas", "number"),
)
PROBLEM_COLUMNS = (Column("problem"), Column("subject"), Column("detail"))
MOVE_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("adding"),
    Column("removing"),
)
MEMBER_COLUMNS = (
    Column("node", "number"),
    Column("role"),
    Column("end_offset", "number"),
    Column("lag", "count"),
    Column("silent_seconds", "seconds"),
    Column("behind_seconds", "seconds", wide=True),
)
LEADER_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("leader", "number"),
    Column("new_leader", "number"),
    Column("refused"),
)
VOTER_COLUMNS = (
    Column("node", "number"),
    Column("address"),
    Column("votes"),
    Column("will_vote"),
)
PLAN_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("replicas"),
    Column("new_replicas"),
)


@click.group("cluster", cls=Group)
def command() -> None:
    """Inspect brokers, and move leaders and partitions between them."""


command.add_command(cluster_recover.command)
command.add_command(cluster_nodes.add_node_command)
command.add_command(cluster_nodes.renew_command)
command.add_command(cluster_nodes.replace_authority_command)


@contextmanager
def _admin(chosen: Options) -> Iterator[ClusterAdmin]:
    from flowlog.client.admin.cluster_admin import ClusterAdmin
    from flowlog.client.errors import TIMED_OUT, ClientError

    try:
        with closing(ClusterAdmin(chosen.settings())) as admin:
            yield admin
    except ClientError as error:
        if error.code == TIMED_OUT:
            error.hint = "a majority of the voters must be running. If they are, raise --timeout"
            error.try_command = "flowlog cluster health"
        raise


@command.command("info")
def info_command() -> None:
    """Show the brokers, their leader and replica counts, and any problems."""
    chosen = options.current()
    with _admin(chosen) as admin:
        state = admin.describe()
        links = admin.links(state.brokers)
    document = _info(state, state.problems(SystemClock().now_ms(), links))
    tables = [("brokers", BROKER_COLUMNS), ("moves", MOVE_COLUMNS), ("problems", PROBLEM_COLUMNS)]
    sections = [
        table_section(chosen, title, columns, document[title])
        for title, columns in tables
        if document[title]
    ]
    summary = [
        f"cluster {state.cluster_id}",
        f"controller {'-' if document['controller'] is None else document['controller']}",
        plural(document["topics"], "topic"),
        plural(document["partitions"], "partition"),
        f"{document['under_replicated']} under-replicated",
        f"{document['offline']} offline",
    ]
    emit_document(chosen, document, sections, summary=summary)


def _info(state: ClusterState, problems: Sequence[Problem]) -> dict[str, Any]:
    leads = Counter(partition.leader for partition in state.partitions)
    replicas = Counter(node for partition in state.partitions for node in partition.replicas)
    kinds = Counter(problem.problem for problem in problems)
    return {
        "cluster_id": state.cluster_id,
        "controller": None if state.quorum is None else state.quorum.leader,
        "topics": len({partition.topic for partition in state.partitions}),
        "partitions": len(state.partitions),
        "under_replicated": kinds["under-replicated"],
        "offline": kinds["offline"],
        "brokers": [
            {
                "broker": broker.node_id,
                "address": str(broker.address),
                "rack": broker.rack,
                "state": "away" if broker.is_away else "up" if state.quorum else "unknown",
                "leads": leads[broker.node_id],
                "replicas": replicas[broker.node_id],
            }
            for broker in state.brokers
        ],
        "moves": [
            {
                "topic": move.topic,
                "partition": move.partition,
                "adding": list(move.adding),
                "removing": list(move.removing),
            }
            for move in state.moves
        ],
        "problems": [problem._asdict() for problem in problems],
    }


@command.command("health")
@click.option("--watch", is_flag=True, help="Keep checking, and print a line on each change.")
@click.option("--exit-when-healthy", is_flag=True, help="With --watch: exit once healthy.")
@click.option(
    "--within",
    "limit_s",
    type=options.Seconds(min=0),
    metavar="SECONDS",
    help="With --watch: exit after this time.",
)
def health_command(watch: bool, exit_when_healthy: bool, limit_s: float | None) -> int:
    """Check the cluster's health; exit with 0 if it is healthy, else with 6.

    Partitions with only one replica on a cluster of several brokers are a warning, with exit code 0.
    """
    chosen = options.current()
    if (exit_when_healthy or limit_s is not None) and not watch:
        raise click.UsageError("--exit-when-healthy and --within need --watch")
    if not watch:
        problems, warning = _health(chosen)
        _print_health(chosen, problems, warning)
        return ExitCode.UNHEALTHY if problems else ExitCode.OK
    deadline_s = None if limit_s is None else time.monotonic() + limit_s
    before: tuple[list[Problem], str] | None = None
    while True:
        problems, warning = _watched_health(chosen)
        if (problems, warning) != before:
            if problems and not chosen.output:
                kinds = Counter(problem.problem for problem in problems)
                print(", ".join(f"{count} {kind}" for kind, count in kinds.items()), flush=True)
            else:
                _print_health(chosen, problems, warning)
            before = problems, warning
        if not problems and exit_when_healthy:
            return ExitCode.OK
        if deadline_s is not None and time.monotonic() >= deadline_s:
            return ExitCode.UNHEALTHY if problems else ExitCode.OK
        time.sleep(POLL_S)


def _health(chosen: Options) -> tuple[list[Problem], str]:
    """The problems, and a warning if partitions have one replica although there are more brokers."""
    with _admin(chosen) as admin:
        state = admin.describe()
        problems = admin.problems(SystemClock().now_ms(), state)
    single = [part for part in state.partitions if len(part.replicas) == 1]
    if not single or len(state.brokers) < 2:
        return problems, ""
    remedy = f"flowlog cluster reassign --copies {min(len(state.brokers), 3)} --apply"
    return problems, (
        f"warning: there is only one copy of {len(single)} of"
        f" {plural(len(state.partitions), 'partition')}, such as {single[0].topic}-{single[0].partition},"
        f" so a lost disk loses records. To add copies: {chosen.completed(remedy)}"
    )


def _watched_health(chosen: Options) -> tuple[list[Problem], str]:
    """The health for --watch, where an unreachable cluster is a problem and not an error."""
    from flowlog.client.admin.cluster_admin import Problem
    from flowlog.client.errors import ACCESS_ERRORS, ClientError

    try:
        return _health(chosen)
    except ClientError as error:
        if error.code in ACCESS_ERRORS:  # Waiting does not help.
            raise
        return [Problem("no-answer", chosen.settings().bootstrap, str(error))], ""


def _print_health(chosen: Options, problems: Sequence[Problem], warning: str) -> None:
    rows = [problem._asdict() for problem in problems]
    if rows or chosen.output in ("json", "csv"):
        emit(chosen, PROBLEM_COLUMNS, rows)
    if warning:
        chosen.note(warning)
    elif not rows:
        chosen.note(
            "healthy: all brokers are up and all replicas are in sync, except any being added"
        )


@command.command("quorum")
@click.argument("change", type=click.Choice(("add", "remove")), required=False)
@click.argument("node", type=int, required=False)
@click.option("--apply", is_flag=True, help="Change it; without this only the plan is shown.")
@click.option(
    "--address", metavar="HOST:PORT", help="With add: an Apache Kafka node's controller listener."
)
def quorum_command(change: str | None, node: int | None, apply: bool, address: str | None) -> None:
    """Show the metadata quorum and each node's lag.

    add NODE makes a broker that has joined a voter; remove NODE removes a voter.
    """
    chosen = options.current()
    if change is None:
        if apply:
            raise click.UsageError("--apply needs add NODE or remove NODE")
        _show_quorum(chosen)
    elif node is None:
        raise click.UsageError(f"{change} needs a NODE id")
    else:
        _change_quorum(chosen, node, address, is_added=change == "add", apply=apply)


def _change_quorum(
    chosen: Options, node: int, address: str | None, *, is_added: bool, apply: bool
) -> None:
    """Add or remove a voter. A voter with an outdated directory id is removed, then added again."""
    from flowlog.client.settings import ClientSettings

    with _admin(chosen) as admin:
        quorum = admin.quorum()
        voter = next(
            (member for member in quorum.members if member.is_voter and member.node_id == node),
            None,
        )
        other = next(
            (member for member in quorum.members if member.node_id == node and member != voter),
            None,
        )
        if is_added and (voter is not None and other is None):
            chosen.note(f"node {node} is already a voter")
            return
        brokers = admin.describe().brokers
        # A new controller may not have heard from a running broker yet.
        is_running = any(broker.node_id == node and not broker.is_away for broker in brokers)
        if voter is None and not (is_added and (other or is_running)):
            raise FlowlogError(
                f"node {node} is not {'an observer' if is_added else 'a voter'} of the metadata quorum",
                code="NODE_NOT_FOUND",
                hint="start it with --join first" if is_added else "",
                try_command="flowlog cluster quorum",
            )
        addresses = {broker.node_id: broker.address for broker in brokers}
        if address is not None:
            addresses[node] = ClientSettings(address).addresses()[0]
        # The leader checks a given address: a controller listener may not admit this client.
        if (
            is_added
            and address is None
            and not (node in addresses and admin.is_controller(addresses[node]))
        ):
            raise FlowlogError(
                f"the controller listener of node {node} is unknown",
                code="NOT_A_CONTROLLER",
                hint="give its controller listener with --address HOST:PORT",
            )
        before = {member.node_id for member in quorum.members if member.is_voter}
        after = before | {node} if is_added else before - {node}
        rows = [
            {
                "node": node_id,
                "address": str(addresses.get(node_id, "")) or None,
                "votes": node_id in before,
                "will_vote": node_id in after,
            }
            for node_id in sorted(before | after)
        ]
        emit(chosen, VOTER_COLUMNS, rows)
        if not apply:
            chosen.note("nothing was changed; add --apply to do so")
            return
        if voter is not None:
            admin.set_voter(node, None)
        if is_added:
            admin.set_voter(node, addresses[node])
    spare = (len(after) - 1) // 2
    chosen.note(
        f"the quorum has {plural(len(after), 'voter')} and tolerates {plural(spare, 'failure')}"
    )


def _show_quorum(chosen: Options) -> None:
    with _admin(chosen) as admin:
        quorum = admin.quorum()
    now_ms = quorum.time_ms or SystemClock().now_ms()
    end_offset = max((member.end_offset or 0 for member in quorum.members), default=0)

    def seconds_since(then_ms: int | None) -> float | None:
        return None if then_ms is None else max(0, now_ms - then_ms) / 1000

    rows = [
        {
            "node": member.node_id,
            "role": "leader"
            if member.node_id == quorum.leader
            else "voter"
            if member.is_voter
            else "observer",
            "end_offset": member.end_offset,
            "lag": None if member.end_offset is None else end_offset - member.end_offset,
            "silent_seconds": seconds_since(member.fetched_ms),
            "behind_seconds": seconds_since(member.caught_up_ms),
        }
        for member in quorum.members
    ]
    document = {
        "leader": quorum.leader,
        "epoch": quorum.epoch,
        "high_watermark": quorum.high_watermark,
        "members": rows,
    }
    summary = [
        f"leader {quorum.leader}",
        f"epoch {quorum.epoch}",
        f"committed up to {quorum.high_watermark}",
    ]
    section = table_section(chosen, "members", MEMBER_COLUMNS, rows)
    emit_document(chosen, document, [section], summary=summary)


@command.command("leaders")
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
def leaders_command(dry_run: bool) -> None:
    """Elect each partition's preferred (first) replica as its leader, to balance the load."""
    chosen = options.current()
    with _admin(chosen) as admin:
        wanted = {
            (part.topic, part.partition): part
            for part in admin.describe().partitions
            if part.leader not in (None, part.replicas[0])
        }
        outcomes: Mapping[TopicPartition, str | None] = {
            key: f"broker {part.replicas[0]} is not in sync"
            for key, part in wanted.items()
            if part.replicas[0] not in part.in_sync
        }
        if wanted and not dry_run:
            outcomes = admin.elect_preferred_leaders(wanted)
    rows = [
        {
            "topic": part.topic,
            "partition": part.partition,
            "leader": part.leader,
            "new_leader": part.leader if outcomes.get(key) else part.replicas[0],
            "refused": outcomes.get(key),
        }
        for key, part in wanted.items()
    ]
    emit(chosen, LEADER_COLUMNS, rows)


def _parse_rate(_context: click.Context, _parameter: click.Parameter, text: str) -> int | None:
    if text == "off":
        return None
    try:
        rate = parse_size(text.removesuffix("/s"))
    except ConfigError as error:
        raise click.BadParameter(f"{text!r} is not a rate: {error}; {error.hint}") from None
    if not rate:
        raise click.BadParameter(f"{text!r} is not a rate: give bytes a second, such as 50MB")
    return rate


_throttle_option = click.option(
    "--throttle",
    default="off",
    metavar="RATE",
    callback=_parse_rate,
    help="Bytes a second that each broker may send and receive for the moves, such as 50MB.",
)
_wait_option = click.option(
    "--wait/--no-wait", default=True, help="Return once all partitions have moved (default)."
)


@command.command("drain")
@click.argument("nodes", type=int, nargs=-1, required=True)
@click.option("--plan", is_flag=True, help="Only show what would move.")
@_wait_option
@_throttle_option
def drain_command(nodes: Sequence[int], plan: bool, wait: bool, throttle: int | None) -> None:
    """Move all leaders and replicas off the brokers NODES, so that they can be removed.

    Fails with NOT_MOVED if the moves that it waits for are cancelled.
    """
    chosen = options.current()
    with _admin(chosen) as admin:
        state = admin.describe()
        known = {node for partition in state.partitions for node in partition.replicas}
        if unknown := set(nodes) - known - {broker.node_id for broker in state.brokers}:
            raise FlowlogError(
                f"no broker {min(unknown)}",
                code="BROKER_NOT_FOUND",
                try_command="flowlog cluster info",
            )
        moves = _plan(state, leaving=nodes)
        _emit_plan(chosen, state, moves)
        if not plan:
            _reassign(chosen, admin, moves, wait=wait, throttle=throttle)
            if wait:
                for node in nodes:
                    _check_drained(admin, node)
                    chosen.note(f"broker {node} has no partitions any more")


def _check_drained(admin: ClusterAdmin, node: int) -> None:
    """Raise FlowlogError if the broker keeps a replica."""
    if left := _wait_for_none(admin, lambda part: node in part.replicas):
        raise FlowlogError(
            f"broker {node} still has {plural(len(left), 'partition')}, such as"
            f" {left[0].topic}-{left[0].partition}",
            code="NOT_DRAINED",
            hint="a topic or partition was created meanwhile",
            try_command=f"flowlog cluster drain {node}",
        )


@command.command("reassign")
@click.option("--plan", is_flag=True, help="Show what would move (default).")
@click.option("--apply", is_flag=True, help="Move it.")
@click.option("--cancel", is_flag=True, help="Cancel the reassignments in progress.")
@click.option(
    "--copies",
    type=click.IntRange(min=1),
    default=1,
    help="Add replicas to partitions that have fewer.",
)
@_wait_option
@_throttle_option
def reassign_command(
    plan: bool, apply: bool, cancel: bool, copies: int, wait: bool, throttle: int | None
) -> None:
    """Spread partitions evenly over brokers and racks, moving as little as possible.

    Fails with NOT_MOVED if the moves that it waits for are cancelled.
    """
    if plan + apply + cancel > 1:
        raise click.UsageError("--plan, --apply and --cancel are mutually exclusive")
    chosen = options.current()
    with _admin(chosen) as admin:
        if cancel:
            _cancel(chosen, admin)
            return
        state = admin.describe()
        wanted = _plan(state, copies=copies)
        _emit_plan(chosen, state, wanted)
        if apply:
            if copies > 2:  # First: a partition needs it only once its new replicas are in sync.
                _raise_min_isr(chosen, admin, state, (copies + 1) // 2)
            _reassign(chosen, admin, wanted, wait=wait, throttle=throttle)
        elif wanted:
            chosen.note("nothing was changed; add --apply to move these partitions")
    if not wanted:
        chosen.note("partitions are spread evenly")


def _cancel(chosen: Options, admin: ClusterAdmin) -> None:
    if moves := admin.moves():
        try:
            admin.reassign({(move.topic, move.partition): None for move in moves})
        except FlowlogError as error:
            if error.code == "INVALID_REPLICA_ASSIGNMENT":
                error.hint = (
                    f"{len(admin.moves())} of {plural(len(moves), 'reassignment')} not cancelled. They finish"
                    " once the brokers that are down are back"
                )
                error.try_command = "flowlog cluster health"
            raise
        admin.remove_throttle()
    chosen.note(f"cancelled {plural(len(moves), 'reassignment')}")


def _raise_min_isr(chosen: Options, admin: ClusterAdmin, state: ClusterState, count: int) -> None:
    from flowlog.client.configs import ResourceKind, describe_settings

    node = next(broker.node_id for broker in state.brokers if not broker.is_away)
    settings = describe_settings(chosen.cluster(), ResourceKind.BROKER, str(node))
    if all(int(setting.value or 1) < count for setting in settings if setting.name == IN_SYNC):
        admin.set_for_all_brokers(IN_SYNC, str(count))
        chosen.note(f"set {IN_SYNC}={count} for all brokers")


@command.command("set")
@click.argument("setting", type=options.property_text, metavar="KEY=VALUE")
def set_command(setting: str) -> None:
    """Change a setting for all brokers, such as min.insync.replicas=2."""
    name, _, value = setting.partition("=")
    chosen = options.current()
    with _admin(chosen) as admin:
        admin.set_for_all_brokers(name, value)
    chosen.note(f"set {setting} for all brokers")


@command.command("throttle")
@click.argument("rate", callback=_parse_rate)
def throttle_command(rate: int | None) -> None:
    """Limit ongoing reassignments to RATE bytes a second for each broker, such as 50MB.

    off removes the limit.
    """
    chosen = options.current()
    with _admin(chosen) as admin:
        if rate is None:
            admin.remove_throttle()
            chosen.note("no replica is throttled any more")
        elif moves := admin.moves():
            _throttle(
                chosen, admin, {(move.topic, move.partition): move.adding for move in moves}, rate
            )
        else:
            chosen.note("nothing was changed: no reassignment is in progress")


def _throttle(
    chosen: Options, admin: ClusterAdmin, wanted: Mapping[TopicPartition, Replicas], rate: int
) -> None:
    admin.throttle(wanted, rate)
    chosen.note(
        f"throttled to {short_size(rate)}/s for each broker. Unless drain or reassign is waiting, "
        "run flowlog cluster throttle off when the reassignments finish"
    )


def _plan(
    state: ClusterState, *, leaving: Sequence[int] = (), copies: int = 1
) -> dict[TopicPartition, Replicas]:
    """Plan reassignments to live brokers; with `leaving`, move only those brokers' replicas.

    Raises:
        FlowlogError: a reassignment is in progress, or there are not enough brokers.
    """
    from flowlog.client.admin.placement import plan_placement

    if state.moves:
        raise FlowlogError(
            f"{plural(len(state.moves), 'partition')} already being reassigned",
            code="MOVES_GOING_ON",
            hint="wait for them, or cancel them with flowlog cluster reassign --cancel",
        )
    racks = {
        broker.node_id: broker.rack
        for broker in state.brokers
        if not broker.is_away and broker.node_id not in leaving
    }
    current = {(part.topic, part.partition): part.replicas for part in state.partitions}
    return plan_placement(current, racks, leaving=leaving, copies=copies)


def _emit_plan(
    chosen: Options, state: ClusterState, wanted: Mapping[TopicPartition, Replicas]
) -> None:
    rows = [
        {
            "topic": part.topic,
            "partition": part.partition,
            "replicas": list(part.replicas),
            "new_replicas": list(wanted[part.topic, part.partition]),
        }
        for part in state.partitions
        if (part.topic, part.partition) in wanted
    ]
    emit(chosen, PLAN_COLUMNS, rows)


def _reassign(
    chosen: Options,
    admin: ClusterAdmin,
    wanted: Mapping[TopicPartition, Replicas],
    *,
    wait: bool,
    throttle: int | None,
) -> None:
    """Reassign the partitions, then elect their preferred leaders."""
    if not wanted:
        return
    if throttle is not None:
        _throttle(chosen, admin, wanted, throttle)
    admin.reassign(wanted)
    if not wait:
        chosen.note(
            f"reassigning {plural(len(wanted), 'partition')}; flowlog cluster info shows them"
        )
        return
    reported_s = time.monotonic()
    while left := [move for move in admin.moves() if (move.topic, move.partition) in wanted]:
        if time.monotonic() - reported_s >= PROGRESS_INTERVAL_S:
            reported_s = time.monotonic()
            chosen.note(f"{len(left)} of {plural(len(wanted), 'partition')} still moving")
            _note_obstacle(chosen, admin, left)
        time.sleep(POLL_S)
    if not admin.moves():
        admin.remove_throttle()  # It may have been set while this waited.
    admin.elect_preferred_leaders(wanted)
    left_behind = _wait_for_none(
        admin,
        lambda part: (
            set(part.replicas) != set(wanted.get((part.topic, part.partition), part.replicas))
        ),
    )
    if left_behind:
        raise FlowlogError(
            f"{plural(len(left_behind), 'partition')} did not move as planned, such as"
            f" {left_behind[0].topic}-{left_behind[0].partition}",
            code="NOT_MOVED",
            hint="the reassignment was cancelled or replaced; run the command again",
        )


def _wait_for_none(
    admin: ClusterAdmin, is_wrong: Callable[[PartitionState], bool]
) -> list[PartitionState]:
    """The partitions that are still wrong once the broker's metadata has had time to catch up."""
    deadline_s = time.monotonic() + METADATA_LAG_S
    while True:
        wrong = list(filter(is_wrong, admin.describe().partitions))
        if not wrong or time.monotonic() > deadline_s:
            return wrong
        time.sleep(POLL_S)  # Clients are not notified of new metadata.


def _note_obstacle(chosen: Options, admin: ClusterAdmin, moves: Sequence[Move]) -> None:
    """Say why the moves cannot finish: a partition is offline, or its target is away or cannot fetch."""
    state = admin.describe()
    names = {f"{move.topic}-{move.partition}" for move in moves}
    for problem in state.problems(SystemClock().now_ms()) + admin.stalled_moves(state):
        if problem.problem in ("offline", "move-stalled") and problem.subject in names:
            chosen.note(
                f"{problem.subject} cannot move: {problem.detail}; see flowlog cluster health"
            )
            return
    removing = {(move.topic, move.partition): move.removing for move in moves}
    targets = {
        node
        for part in state.partitions
        for node in set(part.replicas).difference(
            removing.get((part.topic, part.partition), part.replicas)
        )
    }
    for broker in state.brokers:
        if broker.is_away and broker.node_id in targets:
            chosen.note(
                f"waiting for broker {broker.node_id}, which is away: start it, or run flowlog cluster reassign --cancel"
            )


@command.command("unregister")
@click.argument("node", type=NODE_ID)
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def unregister_command(node: int, yes: bool) -> None:
    """Unregister broker NODE, which has left permanently."""
    chosen = options.current()
    with _admin(chosen) as admin:
        if left := [part for part in admin.describe().partitions if node in part.replicas]:
            chosen.note(
                f"warning: broker {node} still has {plural(len(left), 'replica')}. If you still have its disk,"
                f" keep it until flowlog cluster drain {node} has finished"
            )
        if not yes:
            confirm(str(node), f"this unregisters broker {node}")
        admin.unregister(node)
    chosen.note(f"broker {node} is unregistered")

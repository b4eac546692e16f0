"""`flowlog doctor`. Checks the cluster: what `flowlog cluster health` does, versions, retention,
the clock, hanging transactions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Final

from flowlog.base.clock import SystemClock
from flowlog.cli.cluster.txn import MAX_TIMEOUT_S
from flowlog.cli.common.text import plural, short_duration
from flowlog.client.admin.broker_versions import NOT_REPORTED, broker_versions
from flowlog.client.admin.cluster_admin import Broker, ClusterAdmin, Problem
from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.settings import Address
from flowlog.client.transactions import TransactionAdmin

from .findings import NAMES_SHOWN, Finding, guarded, listed

SKEW_MS: Final = 5_000
_RETENTION: Final = ("log.retention.ms", "log.retention.bytes", "log.cleanup.policy")
_REMEDIES: Final = {
    "link-cut": "check the routes and firewalls between them. While both lead partitions,"
    " transactions that need the two wait",
    "cut-off": "check the machines of the voters, and the network between them and this broker",
    "no-controller": "start the voters that are down",
    "voter-away": "start it: the cluster stops when it loses the majority of its voters",
    "broker-away": "start it. If it is gone for good, move its partitions with flowlog cluster drain",
    "offline": "nobody can read or write them. Start the brokers that have their replicas",
    "under-replicated": "start the brokers that are down. If all run, wait for them to catch up",
    "move-stalled": "remove the cause, or run flowlog cluster reassign --cancel",
    "remote-storage": "old records may be unreadable, and the disks fill until uploads work again",
    "remote-set-aside": "these records are kept, but not served. Save them with flowlog log dump",
}
_BEHIND_A_CUT: Final = dict.fromkeys(
    ("no-controller", "offline", "under-replicated"), "all brokers run: repair the cut link first"
)


def check_health(cluster: Cluster) -> Iterator[Finding]:
    """One finding for each kind of problem."""
    clock = SystemClock()
    before_ms = clock.now_ms()
    with closing(ClusterAdmin(cluster.settings)) as admin:
        state = admin.describe()
        stalled = admin.stalled_moves(state)
        links = admin.links(state.brokers)
    after_ms = clock.now_ms()
    cluster_ms = state.quorum.time_ms if state.quorum else None
    problems = state.problems(after_ms, links) + stalled
    are_all_running = all(broker.node_id in links.running for broker in state.brokers)
    is_only_cut = are_all_running and bool(links.cut())
    yield from _by_kind(problems, _REMEDIES | _BEHIND_A_CUT if is_only_cut else _REMEDIES)
    if not problems and state.quorum is not None:
        partitions = plural(len(state.partitions), "partition")
        message = f"node {state.quorum.leader} leads the quorum; {partitions}, all in sync"
        yield Finding("health", "ok", message)
    if cluster_ms and (skew_ms := max(before_ms - cluster_ms, cluster_ms - after_ms)) > SKEW_MS:
        yield Finding(
            "clock",
            "warning",
            f"the clocks of this machine and the controller differ by {short_duration(skew_ms / 1000)}",
            "timestamps, windows and lag depend on them: run NTP on both",
        )
    yield from guarded("set-aside", partial(_set_aside, cluster, state.brokers))
    yield from guarded("remote-storage", partial(_remote_storage, cluster, state.brokers))


def _by_kind(
    found: Sequence[Problem], remedies: Mapping[str, str] = _REMEDIES
) -> Iterator[Finding]:
    kinds: defaultdict[str, list[Problem]] = defaultdict(list)
    for problem in found:
        kinds[problem.problem].append(problem)
    for kind, problems in kinds.items():
        subjects = list(dict.fromkeys(problem.subject for problem in problems))
        message = f"{kind}: {listed(subjects)} ({problems[0].detail})"
        yield Finding(kind, "failed", message, remedies.get(kind, ""), "flowlog cluster health")


def _remote_storage(cluster: Cluster, brokers: Sequence[Broker]) -> Iterator[Finding]:
    with closing(ClusterAdmin(cluster.settings)) as admin:
        problems = [
            problem
            for broker in brokers
            if not broker.is_away
            for problem in admin.tiering_problems_on(broker)
        ]
    yield from _by_kind(problems)


def _set_aside(cluster: Cluster, brokers: Sequence[Broker]) -> Iterator[Finding]:
    """Ask each broker for the records that it has set aside, which only it knows."""
    with closing(ClusterAdmin(cluster.settings)) as admin:
        problems = [
            problem
            for broker in brokers
            if not broker.is_away
            for problem in admin.set_aside_on(broker)
        ]
    if problems:
        message = (
            f"set-aside: {listed([problem.subject for problem in problems])} ({problems[0].detail})"
        )
        hint = "these records are kept, but not served. Export them, then discard their folder"
        yield Finding("set-aside", "failed", message, hint, "flowlog cluster health")


def check_broker_versions(cluster: Cluster) -> Iterator[Finding]:
    """One finding for each broker. Versions may differ, as they do during an upgrade."""
    brokers = {
        node: Address(broker.host, broker.port)
        for node, broker in cluster.metadata().brokers.items()
    }
    for node, version in sorted(broker_versions(cluster.wire, brokers).items()):
        if version is None:
            yield Finding("broker-version", "skipped", f"cannot ask broker {node} for its version")
        elif version == NOT_REPORTED:
            message = f"broker {node} reports no version, like Apache Kafka"
            yield Finding("broker-version", "ok", message)
        else:
            yield Finding("broker-version", "ok", f"broker {node} runs {version}")


def check_retention(cluster: Cluster) -> Iterator[Finding]:
    """Warn if the brokers' default retentions differ, as they may during a rolling restart."""
    nodes = sorted(cluster.metadata().brokers)
    if len(nodes) < 2:
        return
    by_node: dict[int, dict[str, str]] = {}
    for node in nodes:
        try:
            by_node[node] = _default_retention(cluster, node)
        except ClientError as error:
            if not is_transient(error):
                raise
            yield Finding("retention", "skipped", f"cannot ask broker {node} for its retention")
    for name in _RETENTION:
        if len({settings[name] for settings in by_node.values()}) > 1:
            values = ", ".join(
                f"{settings[name]} on broker {node}" for node, settings in by_node.items()
            )
            yield Finding(
                "retention",
                "warning",
                f"the brokers differ in {name}: {values}",
                "a leader that keeps less deletes the records on all replicas. Start all brokers"
                f" with the same settings, or run flowlog cluster set {name}=VALUE",
            )


def _default_retention(cluster: Cluster, node: int) -> dict[str, str]:
    described = describe_settings(cluster, ResourceKind.BROKER, str(node))
    values = {setting.name: setting.value for setting in described if setting.value is not None}
    for name, unit_ms in ("log.retention.minutes", 60_000), ("log.retention.hours", 3_600_000):
        if name in values:  # Apache Kafka shows the time only in the unit in which it was given.
            values.setdefault("log.retention.ms", str(max(-1, int(values[name]) * unit_ms)))
    return {name: ",".join(sorted(values.get(name, "").split(","))) for name in _RETENTION}


def check_transactions(cluster: Cluster) -> Iterator[Finding]:
    """Look for hanging transactions, as `flowlog txn find-hanging` does."""
    now_ms = SystemClock().now_ms()
    limit_ms = round(MAX_TIMEOUT_S * 1000)
    admin = TransactionAdmin(cluster)
    hanging = admin.find_hanging(now_ms=now_ms, max_timeout_ms=limit_ms)
    if not hanging:
        yield Finding("transactions", "ok", "no transaction hangs")
    for transaction in hanging[:NAMES_SHOWN]:
        topic, partition = transaction.state.partition
        offset = transaction.state.start_offset
        yield Finding(
            "transactions",
            "failed",
            f"a transaction hangs in {topic}-{partition} from offset {offset}",
            "apps and read_committed consumers stop there. Find out whether it was committed before you"
            " end it, because an abort would then lose its records",
            f"flowlog txn find-hanging -t {topic}",
        )
    if len(hanging) > NAMES_SHOWN:
        message = f"{len(hanging) - NAMES_SHOWN} more transactions hang"
        yield Finding("transactions", "failed", message, "list them", "flowlog txn find-hanging")

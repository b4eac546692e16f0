"""`flowlog app forget`: asks the workers to erase a key, and waits for them; see `stored.erasures`."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.control.commands.driver import PlannedCommand
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.erasure_log import ErasureLog, input_ends, partitions_behind
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.control.own_settings import limit_compaction_lag
from flowlog.streams.control.resources.inventory import Inventory, take_inventory
from flowlog.streams.control.resources.letters import drop_erased_letters
from flowlog.streams.control.waiting import Pause, Report, wait_for_workers
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.erasures import Erasure, ErasureProgress
from flowlog.streams.stored.versions import role_of
from flowlog.streams.topology.graph.names import DEFINITION_SUFFIX, name_and_version
from flowlog.streams.topology.graph.wiring import Erasable
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.key_lineage import late_writers

from .forget_plan import ForgetPlan
from .forget_records import make_compactable, remove_erased_records
from .forget_remains import affected_changelogs, list_remains
from .prevented_calls import list_prevented_calls


def prepare_forget(
    admin: Admin, topology: Topology, plan: ForgetPlan, pause: Pause, report: Report
) -> PlannedCommand[ForgetPlan, int]:
    """Plan an erasure.

    Applying it waits until all tasks have committed their deletes, removes the key's letters and late
    records, and returns the number of letters that it dropped.
    """
    topology = with_stored_plans(admin, topology)

    def apply(plan: ForgetPlan) -> int:
        request = _checked(admin, topology, plan.request)
        log = ErasureLog(admin, topology.app, refuses_hidden=True).read()
        positions = [
            connector.positions_topic
            for connector in topology.connectors
            if connector.kind == "source"
        ]
        topics = {*_inputs(admin, topology), *positions, *late_writers(topology)}
        limit_compaction_lag(admin, topology)
        ends = admin.end_offsets(admin.partitions(topics))
        request = replace(request, ends=input_ends(admin, ends), number=admin.clock.now_ms())
        log.append(request)
        dropped_count = drop_erased_letters(admin, topology, request, waits=False)
        if not admin.members(topology.app):  # The user may not wait for the next worker.
            _remove_unless_blocked(admin, topology)
        wait_for_workers(lambda: _waits_for(admin, topology, log, request), pause, report)
        # Records may have failed before their tasks had read the request.
        dropped_count += drop_erased_letters(admin, topology, request, waits=True)
        remove_erased_records(admin, topology)
        compacted = [*affected_changelogs(topology, request), *request.secrets.values()]
        make_compactable(admin, topology.app, compacted)
        return dropped_count

    return PlannedCommand(survey_forget(admin, topology, plan), apply)


def survey_forget(admin: Admin, topology: Topology, plan: ForgetPlan) -> ForgetPlan:
    """Check the plan against the cluster, and add where bytes remain. It changes nothing.

    Raises:
        StateError: CANNOT_FORGET, or the code is not the live version's.
    """
    request = _checked(admin, topology, plan.request)
    placed = as_placed(admin, topology)
    inventory = take_inventory(admin, topology.app, placed)
    for difference in _differences(topology, inventory, request):
        raise StateError(
            f"the workers of {topology.app} {difference}",
            code="CANNOT_FORGET",
            hint="use the code that the workers run, or deploy this code first",
        )
    remains = list_remains(
        admin, topology, request, _inputs(admin, topology), inventory.unused_topics
    )
    calls = list_prevented_calls(admin, placed, request, inventory)
    return ForgetPlan(request, (*plan.steps, *calls, *remains))


def _remove_unless_blocked(admin: Admin, topology: Topology) -> None:
    """A dead worker's open transaction may hide records until the next worker ends it."""
    try:
        remove_erased_records(admin, topology)
    except ClientError as error:
        if not is_transient(error):
            raise


def _waits_for(admin: Admin, topology: Topology, log: ErasureLog, request: Erasure) -> str:
    """What the erasure still waits for, as a progress message; "" once it has ended."""
    stored = (erasure for erasure in log.read().requests if erasure.number >= request.number)
    own = next(
        (erasure for erasure in stored if replace(erasure, number=request.number) == request), None
    )
    if own is not None and own not in log.unfinished:
        return ""
    if not admin.members(topology.app):
        return f"waiting for a worker of {topology.app}; the request is stored"
    parts = admin.partitions(topology.source_topics())
    goal = ErasureProgress((own or request).number)
    left = partitions_behind(parts, admin.positions(topology.app), goal)
    return f"erasing; partitions left: {len(left)}"


def _checked(admin: Admin, topology: Topology, request: Erasure) -> Erasure:
    """The request with the other versions that have state."""
    name, version = name_and_version(topology.app)
    versions = VersionLog(admin, name, refuses_hidden=True).refresh()
    if versions.next:
        raise StateError(
            f"version {versions.next} of {name} is being built beside version {versions.live}",
            code="CANNOT_FORGET",
            hint="finish the rebuild first, or end it with flowlog app rebuild APP --abort",
        )
    role_of(name, version, versions)
    logs = (topic for topic in admin.partition_counts() if topic.endswith(DEFINITION_SUFFIX))
    apps = {topic.removesuffix(DEFINITION_SUFFIX) for topic in logs} - {topology.app}
    return replace(
        request, others=tuple(sorted(app for app in apps if name_and_version(app).name == name))
    )


def _differences(topology: Topology, inventory: Inventory, request: Erasure) -> Iterator[str]:
    """What would make the workers do something else than the plan says."""
    sources = topology.source_topics()
    known = {node.name for _, node in topology.stores()}
    for (topic, _), position in inventory.positions.items():
        if topic in sources and (unknown := set(position.stores) - known):
            yield f"have the table {min(unknown)}, which this code lacks"
    for name, store in inventory.definition.stores.items():
        if name in request.secrets and Erasable().text not in store.wiring:
            yield f"run {name} without erasable=True"


def _inputs(admin: Admin, topology: Topology) -> list[str]:
    named = set(topology.source_topics()) - {topic.name for topic in topology.internal_topics}
    existing = admin.partition_counts()
    admin.refuse_hidden(named - existing.keys())
    return sorted(topic for topic in existing if topic in named or pattern_of(topology, topic))

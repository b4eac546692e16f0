"""The first worker migrates an app once the others have left, whatever happens to it meanwhile."""

import json
import random
from collections import Counter
from contextlib import closing
from itertools import count

import pytest

import flowlog as fl
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.client.groups import GroupMember
from flowlog.errors import FlowlogError
from flowlog.streams.activity.connector_status import member_client_id
from flowlog.streams.control.checks.stale_tables import logged_stale
from flowlog.streams.control.commands.accept import accept_tables
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.logs.app_logs import DefinitionLog, VersionLog, unnoted_until_ms
from flowlog.streams.control.planning.change_plan import doubts, plan_change
from flowlog.streams.control.planning.rebuild_input import InputFacts
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.formats import FORMAT
from flowlog.streams.ports import Committed
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.streams.transports.memory.cluster import Producer
from flowlog.streams.transports.memory.log import Transaction
from flowlog.streams.transports.memory.machine import Killed
from flowlog.testing.workers import WorkerSimulation
from tests.migrations.earlier_data import (
    as_of_0_5_0,
    as_of_02b56778,
    as_of_b95a1ce7,
    log_entries,
    rewrite_log,
)
from tests.streams.control.bench import Bench, error, failing
from tests.streams.simulation import commands

RELEASES = as_of_0_5_0, as_of_02b56778, as_of_b95a1ce7
HOPS = fl.hopping("10s", every="2s")


def shop(window=HOPS, **options):
    app = fl.App("app", partitions=2, **options)
    orders = app.topic("in", value=int)
    orders.by(str, name="keyed").count(name="counts").to("out")
    hops = orders.count(name="hops", window=window, emit="close")
    hops.by(str, name="sizes").count(name="rolled", window=window, emit="close")
    return app


def stored_by(release, app=None):
    admin = Bench()
    admin.run(app or shop(), offset=0, partitions=2)
    admin.write("in", b"k")
    position = admin.commits("app", [("in", 0)])[0].metadata.replace('"x":0', '"x":1')
    admin.commit("in", 1, metadata=position)
    rewrite_log(
        admin, admin.cluster, "app", [x | {"stale": {}} for x in log_entries(admin.cluster, "app")]
    )
    release(admin, admin.cluster, "app")
    return admin


def facts(admin):
    """All that a migration is to leave behind."""
    inventory = admin.inventory(shop().topology())
    return (
        inventory.positions,
        min(inventory.log_format, VersionLog(admin, "app").read().format),
        inventory.definition,
        sorted(logged_stale(inventory)),
        unnoted_until_ms(admin, "app"),
    )


@pytest.mark.parametrize("release", RELEASES)
def test_a_migration_leaves_one_format_and_the_facts_of_what_it_cannot_convert(release):
    admin = stored_by(release)
    offsets = admin.offsets()
    check_start(admin, shop().topology())
    positions, log_format, definition, stale, unnoted_ms = facts(admin)
    assert {json.loads(one.metadata)["af"] for one in admin.commits("app")} == {FORMAT}
    assert (log_format, admin.offsets(), len(positions)) == (FORMAT, offsets, len(offsets))
    assert definition.stores.keys() == {"counts", "hops", "rolled"}
    is_early = release is not as_of_0_5_0
    assert (stale, bool(unnoted_ms)) == (["rolled"] * is_early, is_early)
    changes = admin.cluster.change_count
    check_start(admin, shop().topology())
    assert admin.cluster.change_count == changes


@pytest.mark.parametrize("release", RELEASES)
def test_a_kill_after_any_change_ends_in_the_same_data(release):
    whole = stored_by(release)
    check_start(whole, shop().topology())
    for kill_at in count():
        admin, changes = stored_by(release), count()

        def maybe_die(_point, changes=changes, kill_at=kill_at):
            if next(changes) == kill_at:
                raise Killed

        admin._machine.at = maybe_die
        try:
            check_start(admin, shop().topology())
        except Killed:
            check_start(admin, shop().topology())
            assert facts(admin) == facts(whole)
        else:
            break
    assert kill_at >= 2


@pytest.mark.parametrize("release", RELEASES)
def test_nothing_changes_while_the_group_has_members(release):
    admin = stored_by(release)
    admin.busy_groups.add("app")
    changes = admin.cluster.change_count
    with pytest.raises(ClientError, match="workers of an earlier release") as caught:
        check_start(admin, shop().topology())
    assert (caught.value.code, admin.cluster.change_count) == ("OLD_WORKERS_RUN", changes)
    admin.busy_groups.clear()
    check_start(admin, shop().topology())
    admin.busy_groups.add("app")
    check_start(admin, shop().topology())


def test_a_version_that_is_being_built_waits_for_the_earlier_workers_of_the_live_one():
    admin, building = stored_by(as_of_0_5_0), shop(version=2)
    admin.run(building, partitions=2)
    as_of_0_5_0(admin, admin.cluster, "app.v2")
    VersionLog(admin, "app").append(Versions(1, next=2, step="building"))
    admin.busy_groups.add("app")
    with pytest.raises(ClientError, match="workers of an earlier release"):
        check_start(admin, building.topology())
    admin.busy_groups.clear()
    check_start(admin, shop().topology())
    admin.busy_groups.add("app")
    assert not check_start(admin, building.topology()).awaits_migration


def test_workers_that_may_not_create_topics_migrate_the_app_too():
    admin = stored_by(as_of_0_5_0)
    admin.create_topic = failing(NOT_ALLOWED)
    assert not check_start(admin, shop().topology()).awaits_migration


def test_an_app_whose_offsets_have_expired_is_migrated_by_its_log():
    admin = stored_by(as_of_02b56778)
    admin.delete_group("app")
    check_start(admin, shop().topology())
    assert facts(admin)[1:4:2] == (FORMAT, ["rolled"])


def test_code_that_does_not_fit_is_refused_before_the_migration():
    admin = stored_by(as_of_0_5_0)
    changes = admin.cluster.change_count
    with pytest.raises(FlowlogError, match="windows changed"):
        check_start(admin, shop(fl.hopping("20s", every="2s")).topology())
    assert admin.cluster.change_count == changes


def test_an_inline_definition_is_compared_once_it_is_in_the_log():
    admin, changed = stored_by(as_of_b95a1ce7), shop(fl.hopping("20s", every="2s")).topology()
    assert "cannot be compared" in doubts(changed, admin.inventory(changed))[0]
    with pytest.raises(FlowlogError, match="windows changed"):
        check_start(admin, changed)
    inventory = check_start(admin, shop().topology())
    assert not any("cannot be compared" in doubt for doubt in doubts(shop().topology(), inventory))


def test_a_command_that_writes_the_log_does_not_count_as_a_migration():
    admin = stored_by(as_of_0_5_0)
    [entry] = log_entries(admin.cluster, "app")
    rewrite_log(admin, admin.cluster, "app", [entry | {"stale": {"hops": {"reason": "x"}}}])
    assert accept_tables(admin, "app", ["hops"]) == ["hops"]
    assert DefinitionLog(admin, "app").read().format < FORMAT


@pytest.mark.parametrize("value", [b"?", b"[]", None])
def test_a_record_of_another_program_in_the_log_does_not_hold_the_migration_up(value):
    admin = stored_by(as_of_0_5_0)
    admin.write(definition_topic("app"), None, value=value)
    assert not check_start(admin, shop().topology()).awaits_migration


def test_a_transaction_that_may_still_commit_holds_the_migration_up():
    admin = stored_by(as_of_0_5_0)
    transaction = Transaction(admin.clock.now_s)
    transaction.group, transaction.offsets = "app", [Committed("in", 0, 2, "")]
    admin.cluster.producers["frozen"] = Producer(transaction=transaction)
    with pytest.raises(ClientError, match="open transaction"):
        check_start(admin, shop().topology())
    assert admin.inventory(shop().topology()).awaits_migration
    admin.end_transaction_of("frozen")
    assert not check_start(admin, shop().topology()).awaits_migration


def test_a_commit_that_the_acls_forbid_stays_if_the_app_does_not_read_its_topic():
    admin = stored_by(as_of_0_5_0)
    admin.commit("out", 0, metadata='{"flowlog":2,"n":1}')
    set_offsets = admin.set_offsets

    def refuse_output(group, offsets, metadata):
        if any(part.topic == "out" for part in offsets):
            raise error(NOT_ALLOWED)
        set_offsets(group, offsets, metadata)

    admin.set_offsets = refuse_output
    positions = check_start(admin, shop().topology()).positions
    assert {topic for (topic, _), one in positions.items() if one.format < FORMAT} == {"out"}
    admin.busy_groups.add("app")
    assert not check_start(admin, shop().topology()).awaits_migration


@pytest.mark.parametrize("is_earlier", [False, True])
def test_an_app_with_only_connectors_waits_for_their_earlier_workers(is_earlier, tmp_path):
    app, admin = fl.App("app"), Bench()
    app.source("lines", fl.io.tail(tmp_path / "log"))
    client_id = "flowlog@app@host:1" if is_earlier else member_client_id("app", "host:1")
    members = [GroupMember("id", "", client_id, "host", ())]
    admin.members = lambda group: members * (group != "app")
    if is_earlier:
        with pytest.raises(ClientError, match="workers of an earlier release"):
            check_start(admin, app.topology())
        members.clear()
    check_start(admin, app.topology())
    assert VersionLog(admin, "app").read().format == FORMAT


@pytest.mark.parametrize(("definitions", "at_s"), [("nn", None), ("o", 1), ("onn", 1), ("onon", 3)])
def test_failures_count_as_unnoted_until_the_first_definition_with_outputs(definitions, at_s):
    admin = stored_by(as_of_0_5_0)
    [entry] = log_entries(admin.cluster, "app")
    rewrite_log(admin, admin.cluster, "app", [])
    started_ms = admin.clock.now_ms()
    for one in definitions:
        stores = {"counts": {}} if one == "o" else entry["stores"]
        DefinitionLog(admin, "app").append(entry | {"stores": stores})
        admin.clock.advance(1)
    check_start(admin, shop().topology())
    assert unnoted_until_ms(admin, "app") == (at_s and started_ms + at_s * 1000)


@pytest.mark.parametrize(
    "command",
    [
        commands.repartition(shop(), 4),
        lambda admin: Rebuild(admin, shop(version=2).topology(), None, print).plan(),
    ],
    ids=["repartition", "rebuild"],
)
def test_commands_that_write_commits_refuse_an_app_that_is_not_migrated(command):
    admin = stored_by(as_of_0_5_0)
    with pytest.raises(FlowlogError) as caught:
        command(admin)
    assert caught.value.code == "NOT_MIGRATED"


@pytest.mark.parametrize("version", [1, 2])
def test_the_plan_of_a_rebuild_asks_for_the_migration_first(version):
    def counting(size, **options):
        app = fl.App("app", partitions=2, **options)
        app.topic("in", value=int).count(name="counts", window=fl.tumbling(size))
        return app

    def plan():
        edited = counting("2m", version=version).topology()
        return plan_change(edited, admin.inventory(live), InputFacts({}, {}, {}))

    admin, live = stored_by(as_of_0_5_0, counting("1m")), counting("1m").topology()
    assert (plan().command, "not migrated" in plan().findings[-1].message) == ("", True)
    check_start(admin, live)
    assert plan().command.startswith("flowlog app rebuild")


@pytest.mark.thorough
@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("seed", range(6))
def test_workers_that_start_together_with_faults_count_each_record_once(release, seed):
    pick, sent = random.Random(seed), Counter()
    with closing(WorkerSimulation(shop(), seed)) as simulation:

        def send():
            for _ in range(20):
                sent[key := b"%d" % pick.randrange(5)] += 1
                simulation.write("in", (pick.randbytes(1).hex().encode(), key, 5, None, None))

        simulation.start_workers(2)
        send()
        simulation.settle()
        send()
        simulation.disturb(3, 2)
        simulation.deploy(shop())
        simulation.run_for(120)
        release(simulation.admin, simulation.cluster, "app")
        simulation.dies_at = lambda point: point == "administered" and pick.random() < 0.3
        simulation.start_workers(3)
        send()
        simulation.disturb(20, 4)
        simulation.dies_at = lambda point: False
        simulation.start_workers(1)
        simulation.settle()
        counts = {one.key(): int(one.value()) for one in simulation.cluster.read("out")}
        assert counts == sent
        assert {one.format for one in simulation.admin.positions("app").values()} == {FORMAT}

"""A shop goes through ten changes, under traffic and with a kill in each.

Workers and commands have only the rights that `acl grant-app` gave before the first change.
To run some changes alone, name them: FLOWLOG_TEST_CHANGES=promote,roll_back. The logs are in the test's folder.
"""

import os
import signal
from contextlib import ExitStack
from functools import partial

import pytest

from flowlog.testing import broker_process
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.e2e.login_node import node_with_logins
from tests.servers.postgres import PostgresServer
from tests.upgrade.shop.deployment import PROGRAM, WAIT_S, ShopDeployment

BUILDING = "writes and serves queries as before"


def deploy(shop, feature):
    """One worker dies in the new code."""
    shop.stop_workers()
    shop.features.add(feature)
    shop.plant_crash(feature)
    shop.start_workers()
    shop.restart_crashed_worker()


def switch(shop, *arguments):
    """Start the command, and then the workers of its version. The old workers end by themselves."""
    command, replaced = shop.start(*arguments), list(shop.workers.values())
    shop.wait_for_text(command, BUILDING)
    shop.start_workers()
    shop.finish(command)
    for worker in replaced:
        shop.wait_for_text(worker, "APP_REPLACED")


def migrate(shop):
    shop.stop_workers()
    shop.database.sql("alter table spent drop column euros, add column cents bigint")
    deploy(shop, "cents")


def add_windows(shop):
    deploy(shop, "windows")


def add_derived_table(shop):
    deploy(shop, "loyal")


def rebuild_table(shop):
    """The command dies in the build."""
    shop.version += 1
    shop.features.add("quantities")
    shop.plant_crash("quantities")
    rebuild = "app", "rebuild", PROGRAM, "--table", "sold", "-y"
    shop.finish(shop.start(*rebuild), -signal.SIGKILL)
    switch(shop, *rebuild)


def promote(shop):
    """The command dies while the live version stands still for the switch."""
    shop.version += 1
    shop.features.add("double")
    shop.run("app", "rebuild", PROGRAM, "--hold", "-y")
    diff = shop.run("app", "diff", PROGRAM)
    changed = {x["table"] for x in diff["tables"] if x["added"] or x["changed"] or x["removed"]}
    assert changed == {"points"} | shop.features & {"loyal"}, diff
    assert not diff["failures"]
    arguments = "app", "promote", PROGRAM, "-y"
    shop.wait_for_text(command := shop.start(*arguments), "is finishing its in-flight work")
    shop.kill(command)
    switch(shop, *arguments)


def roll_back(shop):
    """Needs `promote`. The command dies just after the switch, and the workers correct the sinks."""
    shop.version -= 1
    shop.features.remove("double")
    arguments = "app", "rollback", PROGRAM, "-y"
    shop.wait_for_text(command := shop.start(*arguments), BUILDING)
    replaced, shop.workers = shop.workers, {}
    shop.wait_until(lambda: "APP_REPLACED" in replaced[0].log, "the switch", command)
    shop.kill(command)
    shop.start_workers()
    shop.wait_for_text(replaced[1], "APP_REPLACED")
    shop.run(*arguments)


def restore_database(shop):
    """One table is damaged too, and gets a resync. The other sinks catch up by themselves."""
    shop.database.dump()
    shop.traffic.send(50)
    written = f"select id from ledger where id = {len(shop.traffic.orders)}"
    shop.wait_until(lambda: shop.database.sql(written), "rows after the dump", interval_s=1)
    shop.database.kill()
    shop.database.start()
    shop.database.restore()
    shop.database.sql("update points set value = -1; insert into points values ('nobody', 1)")
    resync = "sink", "resync", PROGRAM, "points-sql", "-y"
    shop.wait_for_text(command := shop.start(*resync), "writing the")
    shop.kill(command)
    shop.kill_worker(1)
    shop.start_worker(1)
    shop.run(*resync)


def repartition(shop):
    """The command dies when it has grown the first topic."""

    def has_grown():
        return 4 in shop.admin.partition_counts().values()

    shop.stop_workers()
    arguments = "app", "repartition", PROGRAM, "4", "-y"
    assert not has_grown()
    shop.wait_until(has_grown, "more partitions", command := shop.start(*arguments))
    shop.kill(command)
    shop.start_worker(0)
    shop.wait_for_text(shop.workers.pop(0), "REPARTITION_UNFINISHED")
    shop.run(*arguments)
    shop.start_workers()
    shop.administer("topics", "partitions", "orders", "4")


def replay_letters(shop):
    """A worker dies in the replay."""
    shop.stop_workers()
    shop.features.add("coupons")
    shop.plant_crash("coupons")
    shop.start_workers()
    command = shop.start("dlq", "replay", "shop", "-y")
    shop.restart_crashed_worker()
    shop.finish(command)


def forget(shop):
    """The command and a worker die in the erasure. Afterwards the customer orders again."""
    shop.erased = {order["id"] for order in shop.traffic.orders if order["customer"] == "ada"}
    arguments = "app", "forget", PROGRAM, "--key=ada", "--table=spent", "--table=points", "-y"
    shop.wait_for_text(command := shop.start(*arguments), "erasing")
    shop.kill(command)
    shop.kill_worker(0)
    shop.start_worker(0)
    shop.run(*arguments)
    shop.traffic.send(1, customer="ada", coupon="1")


CHANGES = (
    migrate,
    add_windows,
    add_derived_table,
    rebuild_table,
    promote,
    roll_back,
    restore_database,
    repartition,
    replay_letters,
    forget,
)


@pytest.fixture(params=["builtin", "apache"])
def shop(request, tmp_path, monkeypatch):
    for limit in "START_SECONDS", "STOP_SECONDS":
        monkeypatch.setattr(broker_process, limit, WAIT_S)
    is_apache = request.param == "apache"
    make = partial(KafkaNode, kafka=fetched_distribution()) if is_apache else BrokerProcess
    with ExitStack() as stack:
        node = stack.enter_context(node_with_logins(make, tmp_path / "broker", "shop"))
        shop = ShopDeployment(node, stack.enter_context(PostgresServer()), tmp_path, stack)
        shop.administer("topics", "create", "orders", "--partitions", "2")
        shop.administer("acl", "grant-app", PROGRAM, "--user", "shop")
        for coupon in "3", "ten", "void":
            shop.traffic.send(7, customer="ada", coupon=coupon)
        shop.traffic.send(1000)
        shop.start_workers()
        shop.check()
        yield shop


@pytest.mark.slow
def test_a_shop_goes_through_ten_changes_without_a_reset(shop):
    changes = {change.__name__: change for change in CHANGES}
    for name in os.environ.get("FLOWLOG_TEST_CHANGES", ",".join(changes)).split(","):
        print(f"{name}, after {len(shop.traffic.orders)} orders")
        with shop.traffic.flowing():
            changes[name](shop)
            shop.traffic.send(20)
        shop.check()
    shop.stop_workers()
    shop.lose_disks()
    shop.start_workers()
    shop.check()

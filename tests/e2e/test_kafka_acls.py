"""The ACLs of docs/operating/app-rights.md suffice, on Apache Kafka and on flowlog, with a login."""

from __future__ import annotations

import json
import re
import runpy
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
from confluent_kafka import admin

from flowlog.acls import Acl, Operation, Pattern, Permission, Resource
from flowlog.base.ports import free_ports
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.resources.app_acls import app_acls
from flowlog.streams.control.startup.key_spelling import spelling_topic
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.upgrade_transaction import transaction
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.e2e.login_node import LOGIN, node_with_logins
from tests.e2e.running_worker import read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.process import Process
from tests.waiting import stretched, wait_until

PAGE = Path(__file__).parents[2] / "docs/operating/app-rights.md"
NAMED_TOPICS = ("orders", "rates", "copies")
CALLS = "send", "subscribe", "changes", "execute", "history", "get", "caught_up", "dlq"
"""Each is a user who has only the ACLs of that call."""
CODE = """
import flowlog as fl

app = fl.App("shop", version={version})
orders = app.topic("orders", value=int)
rates = app.global_table("rates", value=int)


@app.table(orders, by=lambda order: "all")
def totals(total: int, order: int) -> int:
    return total + {version} * order
"""
PATTERN = """
app.topics_matching("cop.*", value=int).to(orders)
"""
PROGRAM = """
from dataclasses import dataclass

sums = app.aggregate("sums", state=int)


@dataclass
class Add:
    amount: int


@sums.command
def add(total: int, command: Add) -> Add:
    return command


@sums.event
def added(total: int, event: Add) -> int:
    return total + event.amount


@app.stream(orders, on_error=fl.dlq())
def fails(order: int) -> None:
    raise ValueError(order)


@app.cron("* * * * * *", to=app.topic("copies", value=int))
def tick() -> int:
    return 1
"""


@pytest.fixture(
    params=[
        pytest.param("apache", marks=pytest.mark.kafka),
        pytest.param("flowlog", marks=pytest.mark.thorough),
    ]
)
def kafka(request, tmp_path):
    make = (
        partial(KafkaNode, kafka=fetched_distribution())
        if request.param == "apache"
        else BrokerProcess
    )
    with node_with_logins(make, tmp_path / request.param, "shop", *CALLS) as node:
        client = Cluster(ClientSettings(node.bootstrap, timeout_s=60)).admin
        topics = [admin.NewTopic(name, 1, 1) for name in ("orders", "copies", "secrets")]
        for future in client.create_topics(topics).values():
            future.result()
        granted = app_acls(
            "shop",
            principal="User:shop",
            host="*",
            topics=NAMED_TOPICS,
            existing_topics=("orders", "copies"),
        )
        with closing(AclAdmin(ClientSettings(node.bootstrap, timeout_s=60))) as acls:
            acls.add([*granted, *(acl for acl in documented() if acl.principal != "User:shop")])
        yield node


def documented():
    """The rows of the page's tables. Those without a call are the app's."""
    rows = re.findall(
        r"^(\| `.* )?\| (topic|group|transactional id) \| (.*) \| (.*) \|$", PAGE.read_text(), re.M
    )
    assert len(rows) == 16
    for calls, kind, names, operations in rows:
        users = re.findall(r"(\w+)`", calls) or ["shop"]
        names = [*re.findall("`(.*?)`", names), *(NAMED_TOPICS if "app names" in names else ())]
        operations = re.findall(r"[A-Z]\w+", operations.replace("Configs", "_Configs"))
        for user, name, operation in product(users, names, operations):
            pattern = Pattern.PREFIXED if name.endswith(("-", ".")) else Pattern.LITERAL
            resource = Resource[kind.upper().replace(" ", "_")], name, pattern
            yield Acl(
                *resource, f"User:{user}", "*", Operation[operation.upper()], Permission.ALLOW
            )


def test_the_page_lists_what_grant_app_grants():
    granted = app_acls("shop", principal="User:shop", host="*", topics=NAMED_TOPICS)
    assert {acl for acl in documented() if acl.principal == "User:shop"} == set(granted)


def test_the_documented_acls_are_enough_for_each_call(kafka, tmp_path):
    (file := tmp_path / "shop.py").write_text(CODE.format(version=1) + PROGRAM)
    shop = SimpleNamespace(**runpy.run_path(str(file)))

    def connected(user):
        return shop.app.connect(kafka.login_address, settings={**LOGIN, "sasl.username": user})

    def dlq(*arguments):
        command = [sys.executable, "-m", "flowlog", "-b", kafka.login_address, "-o", "json"]
        command += [f"-X{key}={value}" for key, value in (LOGIN | {"sasl.username": "dlq"}).items()]
        return json.loads(
            subprocess.check_output([*command, "dlq", *arguments], timeout=stretched(120))
        )

    with closing(WorkerProcess(str(file), kafka.login_address, tmp_path, "w", LOGIN)) as worker:
        worker.start()
        wait_until(lambda: read_committed(kafka.bootstrap, "copies"), what="a tick", deadline_s=120)
        with connected("send") as client:
            client.send(shop.orders, 3, key="k")
            with pytest.raises(ClientError, match="shop-totals-changelog") as refusal:
                client.changes(shop.totals)
            assert refusal.value.code == "NOT_ALLOWED"
        with connected("subscribe") as client:
            assert next(client.subscribe(shop.orders, start="earliest", timeout="1m")).value == 3
            for _ in range(2):
                with pytest.raises(ClientError) as refusal:
                    client.send(shop.orders, 4)
                assert refusal.value.code == "NOT_ALLOWED"
        with connected("changes") as client:
            assert next(client.changes(shop.totals, snapshot=True, timeout="1m")) == ("all", 3)
        with connected("execute") as client:
            assert client.execute(shop.sums, "k", shop.Add(2), timeout="1m").state == 2
        with connected("caught_up") as client:
            client.caught_up()
        with connected("history") as client:
            assert [entry.event for entry in client.history(shop.sums, "k")] == [shop.Add(2)]
        with connected("get") as client:
            assert (client.get(shop.totals, "all"), client.get(shop.sums, "k")) == (3, 2)
        assert [one["state"] for one in dlq("replay", "shop", "-y")] == ["replayed"]
        assert [one["state"] for one in dlq("drop", "shop", "--step", "fails", "-y")] == ["dropped"]


def test_the_documented_acls_are_enough_for_an_apps_whole_life(kafka, tmp_path):
    program = [sys.executable, "-m", "flowlog", "-b", kafka.login_address]
    program += [part for item in LOGIN.items() for part in ("-X", "=".join(item))]

    def flowlog(*arguments, stdin="", code=0):
        done = subprocess.run(
            [*program, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=stretched(120),
        )
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    def start(version):
        worker = WorkerProcess(
            files[version], kafka.login_address, tmp_path, "w", LOGIN, standbys=True
        )
        running.enter_context(closing(worker)).start()
        return worker

    def wait_for(worker, total):
        def is_reached():
            return (worker.ask("/v1/tables/totals/all") or {}).get("value") == total

        wait_until(is_reached, what=f"a total of {total}", deadline_s=120)

    def holds_orders(group):
        held = admin_of(Cluster(ClientSettings(kafka.bootstrap))).held_topics(group)
        return "orders" in (held or ())

    files = {version: str(tmp_path / f"shop_{version}.py") for version in (1, 2)}
    for version in files:
        (tmp_path / f"shop_{version}.py").write_text(CODE.format(version=version))
    state = ["--state-dir", str(tmp_path / "w")]

    flowlog("produce", "orders", stdin="1\n2\n")
    assert flowlog("consume", "orders", "--exit-at-end").split() == ["1", "2"]
    assert "NOT_ALLOWED" in flowlog("consume", "secrets", "--exit-at-end", code=1)
    with ExitStack() as running:
        worker = start(1)
        wait_for(worker, 3)
        assert holds_orders("shop") != isinstance(kafka, KafkaNode)
        assert (
            json.loads(flowlog("state", "get", "totals", "all", "--http", worker.http))["value"]
            == 3
        )

        worker.kill()
        worker.lose_disk()
        flowlog("produce", "orders", stdin="4\n")
        worker.start()
        wait_for(worker, 7)

        [port] = free_ports(1)
        options = ["-y", "--state-dir", str(tmp_path / "new"), "--http", f"127.0.0.1:{port}"]
        options += ["--keep", "0s"]
        with (tmp_path / "rebuild.log").open("w") as log:
            rebuild = Process([*program, "app", "rebuild", files[2], *options], stderr=log)
        running.enter_context(rebuild)
        running.callback(rebuild.kill)
        cluster = Cluster(ClientSettings(kafka.bootstrap))

        def is_replaced():
            left = {name for name in cluster.topic_names() if name.startswith("shop-")}
            is_done = left == {"shop-flowlog-types-changelog"}  # All versions share this topic.
            assert is_done or rebuild.poll() is None, (tmp_path / "rebuild.log").read_text()
            return is_done

        wait_until(is_replaced, what="rebuilt", deadline_s=120)
        rebuild.terminate()
        rebuild.wait(60)
        worker.close()

        worker = start(2)
        wait_for(worker, 14)
        worker.stop()
        flowlog("app", "reset", files[2], "-y", "--to", "end", *state)
        assert not any(map(holds_orders, ("shop", "shop.v2")))
        Path(files[2]).write_text(CODE.format(version=2) + PATTERN)
        flowlog("produce", "copies", stdin="5\n")
        worker.start()
        wait_for(worker, 10)
        worker.stop()

    # What the upgrade from the first format adds: its transaction, and the record of its keys.
    cluster = Cluster(ClientSettings(kafka.login_address, LOGIN, timeout_s=60))
    with transaction(cluster, "shop") as writes:
        writes.write(Partition("orders", 0), (None, b"1", 0, None, None))
        writes.commit({Partition("orders", 0): (0, "")})
    ControlLog(admin_of(cluster), spelling_topic("shop"), dict).append({})

    if isinstance(kafka, KafkaNode):
        denied = re.findall(
            r"is Denied .* on resource = Group:LITERAL:(\S+)", kafka.log.read_text()
        )
    else:
        denied = re.findall(r'denied .* resource=Group:"(.*)"', "\n".join(kafka.lines))
    assert not denied

"""The async steps behind an aggregate of 0.5.0 move behind outboxes, with their state, calls and ids."""

import json
import os
import re
import shlex
import signal
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from subprocess import PIPE

import pytest

from flowlog.acls import Operation, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.formats import OUTBOX_FORMAT
from flowlog.streams.transports.direct.transport import admin_of
from tests.broker.gate.users import allow
from tests.e2e.login_node import LOGIN, node_with_logins
from tests.e2e.running_worker import producing, read_committed
from tests.process import Process
from tests.upgrade.releases import (
    SEVENTH,
    TREE,
    WAIT_S,
    broker,
    command,
    flowlog,
    started,
    variants,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "payments.py"
COMMANDS = "payments-orders-commands"
OUTBOXES = {f"payments-orders-{step}-flowlog-outbox-repartition" for step in ("charge", "mail")}
STEPS = "charge", "mail", "ship"
TRUE_WARNINGS = "the service is away|has been running for|no such address|-X sasl.password"
"""What the tests give reason for."""
NOT_CREATING = (
    *(Operation.READ, Operation.WRITE, Operation.DELETE),
    *(Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS),
)


class Payments:
    """The app's workers and commands, and the service that its steps call."""

    def __init__(self, bootstrap, folder, stack):
        self.bootstrap, self.service = bootstrap, folder
        self.env = {"PAYMENTS_SERVICE": str(folder)}
        self._stack, cluster = stack, Cluster(ClientSettings(bootstrap))
        self.admin = admin_of(cluster)
        create_topic(cluster, NewTopic("shipped", 2))
        (folder / "calls").touch()

    def start(self, release, name="first", address=None, *options):
        """A worker that has tasks."""
        place = address or self.bootstrap, self.service / name
        running = self._stack.enter_context(worker(release, PROGRAM, *place, self.env, *options))
        running.wait_until(lambda: isinstance(running.rows("charged"), dict))
        running.wait_until(lambda: bool(running.get("tasks")["tasks"]))
        return running

    def run(self, *arguments):
        return flowlog(TREE, *arguments, "-b", self.bootstrap, env=os.environ | self.env)

    def rebuilding(self):
        """The command, which goes on as a worker after the switch."""
        arguments = "app", "rebuild", PROGRAM, "--yes", "-b", self.bootstrap
        return started(TREE, *arguments, cwd=self.service, env=os.environ | self.env)

    def buy(self, key, *items, headers=None):
        with producing(self.bootstrap) as producer:
            value = json.dumps({"type": "Buy", "items": items})
            producer.produce(COMMANDS, value, key, headers=headers)

    def ids(self):
        """By step and item, the `ctx.id` of each call."""
        ids = defaultdict(list)
        for step, item, id_ in map(str.split, (self.service / "calls").read_text().splitlines()):
            ids[step, item].append(id_)
        return dict(ids)

    def shipped(self):
        return sorted(row.key().decode() for row in read_committed(self.bootstrap, "shipped"))

    def commits(self):
        """Those of the aggregate's tasks."""
        positions = self.admin.positions("payments")
        return [position for (topic, _), position in positions.items() if topic == COMMANDS]

    def waiting_steps(self):
        """The steps whose waiting records a commit has stored."""
        positions = self.admin.positions("payments").values()
        return {step for at in positions for step, calls in at.calls.items() if calls.has_records}

    def has_moved(self):
        return all(commit.sent.keys() >= OUTBOXES for commit in self.commits())

    def finish_upgrade(self, running):
        def are_all_upgraded():
            positions = self.admin.positions("payments").values()
            return all(position.newest_readable >= OUTBOX_FORMAT for position in positions)

        running.wait_until(are_all_upgraded)
        self.run("app", "finish-upgrade", "payments")

    def findings(self):
        """The warnings of `flowlog doctor`. The plan must have none."""
        self.run("app", "plan", PROGRAM, "--strict")
        findings = json.loads(self.run("doctor", PROGRAM, "-o", "json"))
        messages = (row["message"] for row in findings if row["status"] in ("warning", "failed"))
        return [message for message in messages if not re.search(TRUE_WARNINGS, message)]

    @contextmanager
    def client(self, release, key):
        """A long-lived program: the key's history, and a function that reads `charged`."""
        python = Path(command(release)).with_name("python")
        options = {"stdin": PIPE, "stdout": PIPE, "text": True, "env": os.environ | self.env}
        with Process([python, PROGRAM, self.bootstrap, key], **options) as process:

            def get(*keys):
                print(*keys, sep="\n", file=process.stdin, flush=True)
                return {key: json.loads(process.stdout.readline()) for key in keys}

            yield json.loads(process.stdout.readline()), get


def warnings(running):
    lines = re.findall(r"^.* (?:WARNING|ERROR) .*$", running.log, re.MULTILINE)
    return [line for line in lines if not re.search(TRUE_WARNINGS, line)]


def check_one_id_for_each(payments, *items, steps=STEPS):
    """Each step was called for just these items, for each with one id, which no other call has."""
    ids = {call: set(found) for call, found in payments.ids().items() if call[0] in steps}
    assert ids.keys() == {*product(steps, items)}
    assert {call: found for call, found in ids.items() if len(found) > 1} == {}
    assert len(set().union(*ids.values())) == len(ids)


@pytest.fixture
def payments(tmp_path):
    with broker(TREE, tmp_path / "data") as server, ExitStack() as stack:
        yield Payments(server.bootstrap, tmp_path, stack)


@pytest.mark.parametrize("hangs", variants("", "hangs"))
def test_two_running_workers_move_state_timers_and_waiting_calls_in_an_outage(payments, hangs):
    payments.env |= {"PAYMENTS_TIMERS": "1", "PAYMENTS_HANGS": hangs}
    (payments.service / "fault").touch()
    (payments.service / "away").touch()
    old = payments.start(SEVENTH)
    payments.buy("ada", "tea", "bad")
    payments.buy("bob", "lease")
    charged = {"ada": ["1 tea", "2 bad"], "bob": ["1 lease"]}
    old.wait_until(lambda: old.rows("charged"), charged)
    old.wait_until(lambda: old.rows("mailed"), {"ada": ["tea"], "bob": ["lease"]})
    payments.buy("ada", "slow-1", "jam")
    old.wait_until(payments.waiting_steps, {"charge", "mail", "ship"})
    assert payments.findings() == []
    old.process.kill()
    first, second = payments.start(TREE), payments.start(TREE, "second")
    payments.buy("ada", "slow-2")
    with payments.client(SEVENTH, "ada") as (_, old_get), payments.client(TREE, "ada") as (_, get):
        assert old_get("ada", "bob") == get("ada", "bob") == charged
        assert not payments.has_moved()
        payments.finish_upgrade(first)
        first.wait_until(payments.has_moved)
        assert old_get("ada", "bob") == get("ada", "bob") == charged
        for running in first, second:
            running.wait_until(partial(running.rows, "charged"), charged)
        payments.buy("ada", "slow-3", "figs")
        first.wait_until(lambda: first.rows("orders")["ada"]["state"], {"item_count": 7})
        (payments.service / "away").unlink()
        charged["ada"] += "3 slow-1", "4 jam", "5 slow-2", "6 slow-3", "7 figs"
        first.wait_until(lambda: first.rows("charged"), charged)
        assert old_get("ada", "bob") == get("ada", "bob") == charged

    def lines_after_time_passes():
        payments.buy("bob")  # The filter drops its only event.
        return sorted(first.rows("charged")["bob"])

    (payments.service / "due").touch()
    first.wait_until(lines_after_time_passes, ["1 event timer", "1 lease", "1 wall timer"])
    (payments.service / "fault").unlink()
    payments.run("dlq", "replay", "payments", "--yes")
    items = ["tea", "slow-1", "jam", "slow-2", "slow-3", "figs", "bad"]
    first.wait_until(lambda: first.rows("mailed"), {"ada": items, "bob": ["lease"]})
    first.wait_until(payments.shipped, sorted([*items, "lease"]))
    check_one_id_for_each(payments, *items, "lease")
    assert [len(payments.ids()[step, "tea"]) for step in STEPS] == [1, 1, 1]
    assert payments.findings() == []
    assert warnings(first) == warnings(second) == []


@pytest.mark.parametrize("step", variants("mail", "ship", "charge"))
def test_the_uncommitted_calls_of_a_killed_worker_keep_their_ids(payments, step):
    """`ship` gets its records from a repartition topic."""
    old = payments.start(SEVENTH)
    payments.buy("ada", "tea")
    old.wait_until(payments.shipped, ["tea"])
    (payments.service / "crash").write_text(step)
    payments.buy("ada", "jam", "last")
    assert old.process.wait(WAIT_S) == -signal.SIGKILL
    (payments.service / "crash").unlink()
    new = payments.start(TREE)
    payments.finish_upgrade(new)
    new.wait_until(payments.has_moved)
    new.wait_until(lambda: new.rows("charged"), {"ada": ["1 tea", "2 jam", "3 last"]})
    new.wait_until(lambda: new.rows("mailed"), {"ada": ["tea", "jam", "last"]})
    new.wait_until(payments.shipped, ["jam", "last", "tea"])
    assert len(payments.ids()[step, "last"]) > 1
    check_one_id_for_each(payments, "tea", "jam", "last")


@pytest.mark.parametrize("way", variants("reset", "rebuild"))
@pytest.mark.parametrize("has_moved", variants(True, False))
def test_replayed_events_get_the_ids_that_they_had_live(payments, has_moved, way):
    """The events are decided by the release, by the tree before the move, and after it."""
    items = []

    def buy(running, *new_items):
        payments.buy("ada", *new_items)
        items.extend(new_items)
        running.wait_until(lambda: {*payments.shipped()}, {*items})
        check_tables(running)

    def check_tables(running):
        lines = [f"{number} {item}" for number, item in enumerate(items, 1)]
        running.wait_until(lambda: running.rows("charged"), {"ada": lines})
        running.wait_until(lambda: running.rows("mailed"), {"ada": items})

    old = payments.start(SEVENTH)
    buy(old, "tea", "jam", "figs")
    buy(old, "rye")
    old.stop()
    new = payments.start(TREE)
    buy(new, "oil", "salt")
    if has_moved:
        payments.finish_upgrade(new)
        new.wait_until(payments.has_moved)
        buy(new, "rice", "peas")
    live = payments.ids()
    if way == "reset":
        new.stop()
        payments.run("app", "reset", PROGRAM, "--yes")
        new = payments.start(TREE)
    else:
        payments.env["PAYMENTS_VERSION"] = "2"
        with payments.rebuilding():
            assert new.process.wait(WAIT_S) != 0
            assert "APP_REPLACED" in new.log
        new = payments.start(TREE)
    check_tables(new)
    for step, item in product(("charge", "mail"), items):
        assert payments.ids()[step, item] == live[step, item] * 2, (step, item)
    buy(new, "nuts")
    check_one_id_for_each(payments, *items, steps=("charge", "mail"))


def test_a_worker_of_the_release_runs_beside_a_new_one_and_reads_its_events(payments):
    keys, metadata = ["ada", "bob", "cy", "dan"], {"flowlog.metadata": '{"user":"eve"}'}
    rounds = []

    def buy(running, name):
        rounds.append(name)
        for key in keys:
            payments.buy(key, f"{name}-{key}", headers=metadata)
        lines = {key: [f"{n} {name}-{key}" for n, name in enumerate(rounds, 1)] for key in keys}
        running.wait_until(lambda: running.rows("charged"), lines)
        running.wait_until(lambda: len(payments.shipped()), len(keys) * len(rounds))

    old = payments.start(SEVENTH)
    buy(old, "old")
    new = payments.start(TREE, "second")
    buy(old, "both")
    old.stop()
    buy(new, "new")
    (payments.service / "away").touch()
    payments.buy("eve", "slow", headers=metadata)
    new.wait_until(payments.waiting_steps, {"charge", "mail", "ship"})
    new.process.kill()
    (payments.service / "away").unlink()
    old = payments.start(SEVENTH)
    old.wait_until(lambda: old.rows("charged").get("eve"), ["1 slow"])
    old.wait_until(lambda: old.rows("mailed").get("eve"), ["slow"])
    old.wait_until(lambda: "slow" in payments.shipped())
    check_one_id_for_each(payments, "slow", *(f"{name}-{key}" for name in rounds for key in keys))
    events = [text for name in rounds for text in ("Opened()", f"Bought(item='{name}-ada')")]
    for release in SEVENTH, TREE:
        with payments.client(release, "ada") as (history, _):
            assert history == [[version, text] for version, text in enumerate(events, 1)]
    stored = read_committed(payments.bootstrap, "payments-orders-events")
    assert any("flowlog.metadata" in dict(record.headers()) for record in stored)
    assert OUTBOXES.isdisjoint(payments.admin.partition_counts())
    assert warnings(old) == warnings(new) == []


@pytest.mark.parametrize("rights", variants("topics by name", "no new topics", "only to create"))
def test_it_runs_as_before_until_its_workers_get_the_rights_for_outboxes(rights, tmp_path):
    node = node_with_logins(partial(broker, TREE), tmp_path / "data", "shop")
    with node, ExitStack() as stack:
        payments = Payments(node.bootstrap, tmp_path, stack)
        as_shop = node.login_address, *(f"-X{name}={value}" for name, value in LOGIN.items())
        old = payments.start(SEVENTH)
        payments.buy("ada", "tea")
        old.wait_until(payments.shipped, ["tea"])
        old.stop()
        acls = [
            allow("shop", Operation.ALL, Resource.GROUP, "*"),
            allow("shop", Operation.ALL, Resource.TRANSACTIONAL_ID, "*"),
        ]
        if rights == "only to create":
            both = Operation.CREATE, Operation.DESCRIBE
            acls += (allow("shop", operation, Resource.TOPIC, "*") for operation in both)
        if rights != "no new topics":
            names = *payments.admin.partition_counts(), "payments.versions"
            acls += (allow("shop", Operation.ALL, Resource.TOPIC, name) for name in names)
        else:
            acls += (allow("shop", operation, Resource.TOPIC, "*") for operation in NOT_CREATING)
        with closing(AclAdmin(ClientSettings(node.bootstrap))) as admin:
            admin.add(acls)
        new = payments.start(TREE, "first", *as_shop)
        payments.finish_upgrade(new)
        new.wait_until(lambda: all(commit.has_event_ids for commit in payments.commits()))
        new.wait_until(lambda: bool(warnings(new)))
        payments.buy("ada", "jam")
        new.wait_until(lambda: new.rows("charged"), {"ada": ["1 tea", "2 jam"]})
        new.stop()
        assert all(OUTBOXES.isdisjoint(commit.sent) for commit in payments.commits())
        [warning] = warnings(new)
        assert all(name in warning for name in OUTBOXES)
        payments.run(*shlex.split(warning.partition("has run: flowlog ")[2]))
        new = payments.start(TREE, "first", *as_shop)
        new.wait_until(payments.has_moved)
        payments.buy("ada", "figs")
        new.wait_until(lambda: new.rows("charged"), {"ada": ["1 tea", "2 jam", "3 figs"]})
        new.wait_until(lambda: new.rows("mailed"), {"ada": ["tea", "jam", "figs"]})
        new.wait_until(payments.shipped, ["figs", "jam", "tea"])
        check_one_id_for_each(payments, "tea", "jam", "figs")
        assert warnings(new) == []

"""Views that a release has stored stay partitioned until they are recomputed, and are gathered from then on.

A release up to 0.4.0 never takes gathered views for its own. Those of a later release go on as they are.
"""

import json
import os
import re
import runpy
import shutil
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from flowlog.base.ports import free_ports
from flowlog.client.bounded import read_records
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.offsets import OffsetRange
from flowlog.client.settings import ClientSettings
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import (
    FIFTH,
    SEVENTH,
    SIXTH,
    TREE,
    WAIT_S,
    between,
    broker,
    flowlog,
    since,
    started,
    variants,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "books.py"
NAMES = "ada", "bob", "cy", "dan", "eve"
VIEWS = {"credits", "debits", "balances", "total", "regions"}
GATHER_TOPIC = "books-flowlog-views-repartition"
STORED = "its state is partitioned, until it is rebuilt"


def values(rows):
    return sorted(tuple(row.values()) for row in rows if row is not None)


class Books:
    """Feeds `stored/books.py`, and knows the right rows of its views."""

    def __init__(self, folder, bootstrap=None):
        self.folder, self.bootstrap, self.rounds = folder, bootstrap, 0
        self.admin = bootstrap and admin_of(Cluster(ClientSettings(bootstrap)))
        self.cents, self.regions = Counter(), {}
        self.env = {"BOOKS_DATABASE": str(folder / "books.db"), "BOOKS_VERSION": "1"}

    def worker(self, release, place="one", **env):
        return worker(release, PROGRAM, self.bootstrap, self.folder / place, self.env | env)

    def run(self, *arguments, release=TREE):
        cluster = ("-b", self.bootstrap) if self.bootstrap else ()
        line = "-o", "json", *arguments, *cluster
        return json.loads(flowlog(release, *line, cwd=self.folder, env=os.environ | self.env))

    def next_transfers(self):
        self.rounds += 1
        for number, payer in enumerate(NAMES):
            payee, cents = NAMES[(number + self.rounds) % 5], 10 * number + self.rounds
            self.cents[payer] -= cents
            self.cents[payee] += cents
            yield {"payer": payer, "payee": payee, "cents": cents}

    def send(self, *, moves=True):
        """Each account pays, and by default moves to another region."""
        with producing(self.bootstrap) as producer:
            for number, transfer in enumerate(self.next_transfers()):
                producer.produce("transfers", json.dumps(transfer), f"t{number}")
                if moves:
                    name, region = transfer["payer"], f"r{(number * self.rounds) % 3}"
                    self.regions[name] = region
                    producer.produce("accounts", json.dumps({"region": region}), name)

    def expected(self):
        return {
            "balances": sorted(self.cents.items()),
            "total": [(self.cents.total(), len(self.cents))],
            "regions": sorted(Counter(self.regions.values()).items()),
        }

    def sink_rows(self):
        with closing(sqlite3.connect(self.env["BOOKS_DATABASE"])) as database:
            try:
                return sorted(database.execute("select name, cents from balances"))
            except sqlite3.OperationalError as error:
                return str(error)

    def check(self, running):
        """Wait until the tables, the output topics and the sink have the right rows."""

        def table(view):
            rows = running.rows(view)
            return rows if isinstance(rows, str) else values(rows.values())

        def output(view):
            last = {one.key(): one.value() for one in read_committed(self.bootstrap, f"out-{view}")}
            return values(row and json.loads(row) for row in last.values())

        wanted = self.expected()
        for read in table, output:
            running.wait_until(lambda read=read: {view: read(view) for view in wanted}, wanted)
        running.wait_until(self.sink_rows, wanted["balances"])

    def go_on(self, running):
        self.send()
        self.check(running)

    def check_new_client(self):
        with patch.dict(os.environ, self.env):
            program = runpy.run_path(str(PROGRAM))
        with program["app"].connect(self.bootstrap) as client:
            client.caught_up()
            for region, count in self.expected()["regions"]:
                assert client.get(program["regions"], region)["accounts"] == count

    def gathered(self):
        """The views of the present version that have a store for staged rows."""
        app = "books" if self.env["BOOKS_VERSION"] == "1" else f"books.v{self.env['BOOKS_VERSION']}"
        topics = self.admin.partition_counts()
        views = {*VIEWS, "added"}
        return {view for view in views if f"{app}-{view}-flowlog-held-changelog" in topics}

    def flaws(self):
        plan = self.run("app", "plan", PROGRAM, "--strict")
        return {view["name"]: view["reason"] for view in plan["flawed_views"]}

    def hold(self, *names):
        """Replace the names in the file of BOOKS_HELD, and return that variable."""
        path = self.folder / "held"
        path.with_suffix(".new").write_text(" ".join(names))
        path.with_suffix(".new").replace(path)
        return {"BOOKS_HELD": str(path)}

    def in_flight(self):
        """The repartition topics that have unread records. A watermark has no key."""
        topics = [name for name in self.admin.partition_counts() if name.endswith("-repartition")]
        offsets = {part: one.offset for part, one in self.admin.positions("books").items()}
        ranges = {
            part: OffsetRange(offsets.get((part.topic, part.number), 0), end)
            for part, end in self.admin.end_offsets(self.admin.partitions(topics)).items()
        }
        return {one.topic for one in read_records(self.admin, ranges) if one.key}

    @contextmanager
    def switched(self, live, action, version, *options):
        """Rebuild or roll back while transfers go on. The block gets the worker that has taken over."""
        self.env["BOOKS_VERSION"] = str(version)
        line = "app", action, PROGRAM, *options, "--yes", "-b", self.bootstrap
        with started(TREE, *line, cwd=self.folder, env=os.environ | self.env) as command:
            self.send()
            live.process.wait(WAIT_S)
            assert "APP_REPLACED" in live.log
            self.send()
            with self.worker(TREE) as running:
                assert command.wait(WAIT_S) == 0
                self.check(running)
                self.go_on(running)
                self.check_new_client()
                yield running


@pytest.fixture
def books(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        yield Books(tmp_path, server.bootstrap)


def wait_for_tasks(running):
    running.wait_until(lambda: isinstance(running.rows("regions"), dict))
    running.wait_until(lambda: bool(running.get("tasks")["tasks"]))


@pytest.mark.parametrize("release", between(FIFTH, SIXTH))
def test_they_go_on_with_their_records_in_flight_and_their_local_state(release, books):
    held = set()
    with books.worker(release, **books.hold()) as old:
        wait_for_tasks(old)
        books.go_on(old)
        for names in ("total", "regions"), ("balances",), ("credits", "debits"):
            held.update(f"books-{name}-repartition" for name in names)
            books.hold(*held)
            books.send()
            old.wait_until(books.in_flight, held)
        old.stop()
    topics = books.admin.partition_counts()
    topics["books-balances-join-1-unreported-changelog"] = 2  # 0.3.0 has no store for failed rows.
    with books.worker(TREE) as new:
        books.check(new)
        books.go_on(new)
        assert new.get("activity")["restored"] == 0
        warnings = [line for line in new.log.splitlines() if "WARNING" in line]
        warned = [re.search(r"view (\w+) may show rows that were never", x)[1] for x in warnings]
        assert sorted(warned) == ["balances", "regions", "total"]
        assert books.admin.partition_counts() == topics
        assert books.flaws() == dict.fromkeys(("balances", "total", "regions"), STORED)
        line = "app", "plan", PROGRAM, "-b", books.bootstrap
        text = flowlog(TREE, *line, env=os.environ | books.env)
        assert f"note: view total may show rows that were never true: {STORED}\n  hint: to" in text
        assert text.count("  try: flowlog app rebuild") == 1
        books.check_new_client()
        stores = books.run("state", "stores", "--http", new.http)
        assert {store["name"]: store["partition_count"] for store in stores} == dict.fromkeys(
            {*VIEWS, "accounts"}, 2
        )
        entries = books.run("state", "scan", "balances", "--http", new.http)
        assert values(entry["value"] for entry in entries) == books.expected()["balances"]
        books.run("app", "forget", PROGRAM, "--key", "eve", "--yes")
        del books.cents["eve"], books.regions["eve"]
        books.check(new)
        assert books.gathered() == set()


@pytest.mark.parametrize("release", [*between(FIFTH, SIXTH), *since(SEVENTH)])
def test_they_go_on_through_a_rolling_upgrade_and_the_way_back(release, books):
    with books.worker(release) as old:
        wait_for_tasks(old)
        books.go_on(old)
        with books.worker(TREE, "two") as new:
            wait_for_tasks(new)
            books.go_on(new)
            books.check(old)
            books.check_new_client()
            old.stop()
            books.go_on(new)
            with books.worker(release) as returned:
                wait_for_tasks(returned)
                new.stop()
                books.go_on(returned)
    assert books.gathered() == (set() if release in (FIFTH, SIXTH) else VIEWS)


@pytest.mark.parametrize("way", variants("whole", "table"))
@pytest.mark.parametrize("release", between(FIFTH, SIXTH))
def test_a_rebuild_gathers_them_and_a_rollback_finds_them_partitioned(release, way, books):
    with books.worker(release) as old:
        wait_for_tasks(old)
        books.go_on(old)
        old.stop()
    options, kept = (("--table", "total"), {"regions"}) if way == "table" else ((), set())
    with ExitStack() as stack:
        running = stack.enter_context(books.worker(TREE))
        books.go_on(running)
        running = stack.enter_context(books.switched(running, "rebuild", 2, *options))
        assert books.gathered() == VIEWS - kept
        assert books.flaws() == dict.fromkeys(kept, STORED)
        running = stack.enter_context(books.switched(running, "rollback", 1))
        assert books.gathered() == set()
        running.stop()
    with books.worker(release) as old:
        books.go_on(old)


def test_a_held_version_with_gathered_views_has_the_same_rows(books):
    with books.worker(SIXTH) as old:
        wait_for_tasks(old)
        books.go_on(old)
        books.go_on(old)
        books.env["BOOKS_VERSION"] = "2"
        books.run("app", "rebuild", PROGRAM, "--hold", "--yes")
        tables = {row.pop("table"): row for row in books.run("app", "diff", PROGRAM)["tables"]}
        assert tables.keys() >= VIEWS
        assert not any(any(tables[view].values()) for view in VIEWS), tables
        with books.switched(old, "promote", 2):
            assert books.gathered() == VIEWS


@pytest.mark.parametrize("name", variants(PROGRAM, "books"), ids=["code", "name"])
@pytest.mark.parametrize("release", between(FIFTH, SIXTH))
def test_a_reset_gathers_them(release, name, books):
    with books.worker(release) as old:
        wait_for_tasks(old)
        books.go_on(old)
        books.go_on(old)
        old.stop()
    books.run("app", "reset", name, "--yes", "--state-dir", books.folder / "one" / "state")
    with books.worker(TREE) as new:
        books.check(new)
        books.go_on(new)
        books.check_new_client()
        assert (books.gathered(), books.flaws()) == (VIEWS, {})
    exchanges = [
        topic for topic in books.admin.partition_counts() if topic.endswith("-repartition")
    ]
    assert exchanges == [GATHER_TOPIC]


@pytest.mark.parametrize("partitions", variants("1", "2"))
def test_a_release_refuses_an_app_that_began_with_gathered_views(partitions, books):
    books.env["BOOKS_PARTITIONS"] = partitions
    with books.worker(TREE) as new:
        wait_for_tasks(new)
        books.go_on(new)
        topics = books.admin.partition_counts()
        with books.worker(SIXTH, "two") as old:
            assert old.process.wait(WAIT_S) != 0
            assert "NEWER_FORMAT" in old.log
        assert books.admin.partition_counts() == topics
        books.go_on(new)


def test_a_rolling_upgrade_may_add_a_view(books):
    """The release runs its tasks beside the new view, and refuses only the code that has that view."""
    added = {"BOOKS_ADDS_VIEW": "1"}

    def refusal():
        with books.worker(SIXTH, "refused", **added) as refused:
            assert refused.process.wait(WAIT_S) != 0
            return refused.log

    def added_rows():
        rows = new.rows("added")
        return rows if isinstance(rows, str) else values(rows.values())

    with books.worker(SIXTH) as old:
        wait_for_tasks(old)
        books.go_on(old)
        with books.worker(TREE, "two", **added) as new:
            wait_for_tasks(new)
            new.wait_until(
                lambda: any("flowlog-views" in x for x, _ in books.admin.positions("books"))
            )
            books.go_on(new)
            books.check(old)
            topics = books.admin.partition_counts()
            assert "error[TABLE_ADDED]: books-added-repartition is gone" in refusal()
            assert books.admin.partition_counts() == topics
            old.stop()
            books.go_on(new)
            new.wait_until(added_rows, [(len(NAMES),)])
            assert books.gathered() == {"added"}
            flowlog(TREE, "app", "finish-upgrade", "books", "-b", books.bootstrap)
            new.wait_until(lambda: {x.format for x in books.admin.positions("books").values()}, {8})
            assert "NEWER_FORMAT" in refusal()


@pytest.mark.parametrize("state", variants("kept", "deleted"))
@pytest.mark.parametrize("release", since(SEVENTH))
def test_gathered_views_go_on_from_the_middle_of_an_answer(release, state, books):
    """The release leaves unread commit batches, stored parts, staged rows, and answers that a sink has not read."""
    answers = books.folder / "answers.jsonl"
    books.env["BOOKS_ANSWERS"] = str(answers)
    answers.touch()

    def has_rows(store):
        records = read_committed(books.bootstrap, f"books-{store}-changelog")
        return any({record.key(): record.value() for record in records if record.key()}.values())

    def sums_in_sink():
        """The sum of all balances after each batch, and the last balances."""
        cents, sums = {}, set()
        for line in answers.read_text().splitlines(keepends=True):
            if line.endswith("\n"):
                cents |= json.loads(line)
                sums.add(sum(cents.values()))
        return sums, cents

    with books.worker(release, **books.hold()) as old:
        wait_for_tasks(old)
        books.go_on(old)
        books.hold("sink")
        books.go_on(old)
        books.hold("sink", "parts")
        books.send(moves=False)
        old.wait_until(lambda: has_rows("flowlog-views"))
        books.hold("sink", "parts", "rows")
        books.send(moves=False)
        old.wait_until(lambda: has_rows("balances-flowlog-held"))
        books.hold("sink", "parts", "rows", GATHER_TOPIC)
        books.send()
        old.wait_until(books.in_flight, {GATHER_TOPIC})
        old.stop()
    assert has_rows("flowlog-views")
    assert has_rows("balances-flowlog-held")
    commits = committed_entries(Cluster(ClientSettings(books.bootstrap)), "books")
    assert any(commit.metadata.startswith('{"flowlog":8,"zip"') for commit in commits)
    topics = books.admin.partition_counts()
    if state == "deleted":
        shutil.rmtree(books.folder / "one" / "state")
    with books.worker(TREE) as new:
        books.check(new)
        books.go_on(new)
        new.wait_until(sums_in_sink, ({0}, dict(books.cents)))
        books.check_new_client()
        assert (new.get("activity")["restored"] > 0) == (state == "deleted")
        assert "WARNING" not in new.log
        assert books.admin.partition_counts() == topics
        assert (books.gathered(), books.flaws()) == (VIEWS, {})


@pytest.mark.parametrize("command", ["run", "dev"])
def test_a_data_folder_keeps_them_until_it_is_recomputed(command, tmp_path):
    books, data = Books(tmp_path), ("--data", tmp_path / "folder")
    books.env["BOOKS_FILES"] = str(tmp_path / "*.jsonl")

    def write(name):
        (tmp_path / name).write_text("".join(f"{json.dumps(x)}\n" for x in books.next_transfers()))

    def run_and_count_partitions(*flags):
        if command == "run":
            books.run("run", PROGRAM, *data, *flags)
        else:
            ports = "--port", "0", "--http", f"127.0.0.1:{free_ports(1)[0]}"
            options = {"cwd": tmp_path, "env": os.environ | books.env}
            with started(TREE, "dev", PROGRAM, *data, *ports, *flags, **options) as dev:
                wanted = books.expected()["balances"]
                dev.wait_until(lambda: books.sink_rows() == wanted, "the sink's rows", WAIT_S)
                dev.stop(WAIT_S)
        assert books.sink_rows() == books.expected()["balances"]
        entries = books.run("state", "scan", "balances", *data)
        assert values(entry["value"] for entry in entries) == books.expected()["balances"]
        stores = {store["name"]: store for store in books.run("state", "stores", *data)}
        assert stores.keys() == {*VIEWS, "accounts"}
        return stores["balances"]["partition_count"]

    write("1.jsonl")
    books.run("run", PROGRAM, *data, release=SIXTH)
    entries = books.run("state", "scan", "balances", *data)
    assert values(entry["value"] for entry in entries) == books.expected()["balances"]
    write("2.jsonl")
    assert run_and_count_partitions("--keep-state") == 2  # Else a new release recomputes.
    books.cents.clear()
    for number in "12":  # Corrected files are a reason to recompute.
        write(f"{number}.jsonl")
    assert run_and_count_partitions() == 1

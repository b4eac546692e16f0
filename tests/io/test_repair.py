"""Restores of the cluster and of a target, and `flowlog sink resync`, with simulated workers."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing, nullcontext
from copy import deepcopy
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.cli.common.loading import load_app
from flowlog.client.offsets import Partition
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.runtime.connectors import sinking
from flowlog.streams.stored.sink_positions import SinkCommit
from flowlog.streams.transports.memory.log import Transaction
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation.commands import reset, resync_sink

thorough = pytest.mark.thorough


class Database:
    def __init__(self, folder):
        self.path = folder / "target.db"
        self.sink = fl.io.sql(f"sqlite:///{self.path}", table="out")

    def run(self, sql):
        with closing(sqlite3.connect(self.path)) as connection, connection:
            return connection.execute(sql).fetchall()

    def values(self):
        return sorted(row[-1] for row in self.run("SELECT * FROM out"))

    def dump(self):
        with closing(sqlite3.connect(self.path)) as connection:
            return "\n".join(connection.iterdump())

    def restore(self, dump):
        with closing(sqlite3.connect(self.path)) as connection:
            connection.executescript(f"DROP TABLE out; DROP TABLE flowlog_offsets; {dump}")


class Folder:
    def __init__(self, folder):
        self.path = folder / "out"
        self.sink = fl.io.parquet(self.path, max_rows=1)

    def values(self):
        import pyarrow.parquet as pq

        return sorted(pq.read_table(self.path)["value"].to_pylist())


class File:
    def __init__(self, folder):
        self.path = folder / "out.csv"
        self.sink = fl.io.csv(self.path)

    def values(self):
        return sorted(int(one.rpartition(",")[2]) for one in self.path.read_text().split()[1:])


class Lake:
    def __init__(self, folder):
        self.catalog = {"uri": f"sqlite:///{folder}/catalog.db", "warehouse": f"file://{folder}"}
        self.sink = fl.io.iceberg("lake", "shop.out", properties=self.catalog, max_rows=1)

    def values(self):
        from pyiceberg.catalog.sql import SqlCatalog

        with closing(SqlCatalog("lake", **self.catalog)) as catalog:
            return sorted(catalog.load_table("shop.out").scan().to_arrow()["value"].to_pylist())


class OwnSink:
    """A sink as users wrote it for the release 02b56778."""

    info = fl.io.SinkInfo(kind="own", description="a list")

    def __init__(self, _folder=None, *, keeps_offsets=True):
        self.sink, self.rows, self.offsets, self.keeps_offsets = self, [], {}, keeps_offsets

    def open(self, run):
        return nullcontext(self)

    def stored_offsets(self):
        return dict(self.offsets) if self.keeps_offsets else None

    def write(self, batch):
        if self.keeps_offsets and self.offsets.get(batch.partition) != batch.stored_offset:
            raise RuntimeError("overtaken")
        self.rows += [row.value for row in batch.rows]
        self.offsets[batch.partition] = batch.next_offset

    def values(self):
        return sorted(self.rows)

    def dump(self):
        return deepcopy((self.rows, self.offsets))

    def restore(self, dump):
        self.rows, self.offsets = deepcopy(dump)


@dataclass
class Pay:
    cents: int


@dataclass
class Paid:
    cents: int


def shop(sink, kind, **options):
    app = fl.App("shop", partitions=2)
    if kind == "events":
        accounts = app.aggregate("accounts", state=int)

        @accounts.command
        def pay(total: int, command: Pay) -> Paid:
            return Paid(command.cents)

        @accounts.event
        def paid(total: int, event: Paid) -> int:
            return total + event.cents

        accounts.events.to(sink, name="out")
        return app
    stream = app.topic("numbers", value=int)
    if kind == "stream":
        stream = stream.filter(lambda number: number >= 0, name="valid")
    elif kind != "topic":
        stream = stream.count(
            name="counts", window=fl.tumbling("1m") if kind == "windows" else None
        )
    stream.to(sink, name="out", **options)
    return app


class Site(WorkerSimulation):
    def __init__(self, target, kind="stream", seed=0, **options):
        self.app = shop(target.sink, kind, **options)
        super().__init__(self.app, seed, faults=Faults(slows_workers=False), runs_connectors=True)
        self.cluster.trims = True

    def send(self, numbers, key="a", time_ms=10**12):
        for number in numbers:
            self.write("numbers", (key.encode(), b"%d" % number, time_ms, None, None))

    def work(self, numbers=(), **options):
        self.send(numbers, **options)
        self.start_workers(1)
        self.settle()

    def stop(self):
        self.stop_workers()
        self.run_for(20)

    def back_up(self):
        offsets = {name: dict(group.offsets) for name, group in self.cluster.groups.items()}
        return deepcopy(self.cluster.topics), offsets

    def restore(self, backup, *, with_offsets=True):
        self.stop()
        self.cluster.topics |= deepcopy(backup[0])
        for name, offsets in backup[1].items() if with_offsets else ():
            self.cluster.group(name).offsets = dict(offsets)

    def refusal(self, text):
        with pytest.raises(fl.io.ConnectorError, match=text) as raised:
            self.work()
        self.stop()
        return raised.value.hint

    def gap(self):
        """The error of a sink that waits because records are gone, while its worker runs."""
        self.start_workers(1)
        self.run_for(8)
        [status] = [one for worker in self._workers() for one in worker.connectors.statuses()]
        assert status.state == "retrying"
        assert status.error.startswith("INPUT_MISSING: the target needs")
        self.stop()
        return status.error

    def resync(self, **options):
        return self.finish(self.command(resync_sink(self.app, "out", **options)))

    def reset(self):
        self.stop()
        self.finish(self.command(reset(self.app)))


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(sinking, "CHECK_S", 2.0)


def test_an_older_dump_catches_up_although_the_event_times_are_old(tmp_path):
    with closing(Site(target := Database(tmp_path))) as site:
        site.work(range(5))
        dump = target.dump()
        site.work(range(5, 10))
        site.run_for(5)
        target.restore(dump)  # under an idle worker
        site.run_for(5)
        assert target.values() == [*range(10)]
        site.restore(site.back_up())
        target.restore(dump)
        site.work([10])
        assert target.values() == [*range(11)]


@pytest.mark.parametrize(
    ("kind", "values"), [pytest.param("stream", [0, 1, 2], marks=thorough), ("table", [3])]
)
def test_a_file_comes_back_after_a_deletion_and_after_a_resync_of_an_edit(tmp_path, kind, values):
    with closing(Site(target := File(tmp_path), kind)) as site:
        site.work(range(3))
        target.path.unlink()  # under an idle worker
        site.run_for(6)
        assert target.values() == values
        site.stop()
        target.path.write_text("key,value\nmine,9\n")
        site.refusal("was changed")
        site.resync()
        site.work()
        assert target.values() == values


def test_results_are_kept_for_their_time_and_little_longer():
    commit, keep_s = SinkCommit(), 3_200
    for now_s in range(10_000, 20_000, 10):  # One offset is written each second.
        commit = SinkCommit(now_s, checkpoints=commit.checkpoints).with_checkpoint(now_s, keep_s)
        expired = commit.expired_offset(now_s, keep_s)
        assert keep_s <= now_s - expired <= keep_s + 200 or (now_s < 13_200 and not expired)
        assert len(commit.encode("id")) < 400
    with pytest.raises(ConfigError, match="retention decides"):
        shop(OwnSink(), "topic", keep="1d")


def test_a_gap_is_reported_until_it_is_accepted(tmp_path):
    with closing(Site(target := Database(tmp_path), keep="1s")) as site:
        site.work([0])
        dump = target.dump()
        site.work([1])
        site.run_for(6)
        site.stop()
        target.restore(dump)
        for _ in range(2):
            assert site.gap().endswith("out --accept-gap")
        with pytest.raises(FlowlogError, match="cannot write all results again"):
            site.resync()
        site.resync(accepts_gap=True)
        site.work([2])
        assert target.values() == [0, 2]


@pytest.mark.parametrize("accepts_gap", [False, pytest.param(True, marks=thorough)])
@pytest.mark.parametrize("kind", ["topic", pytest.param("stream", marks=thorough)])
@pytest.mark.parametrize("make", [Database, OwnSink])
def test_a_restore_is_noticed_after_the_topic_has_grown(tmp_path, make, kind, accepts_gap):
    with closing(Site(target := make(tmp_path), kind)) as site:
        site.work(range(5))
        backup = site.back_up()
        site.work(range(5, 10))
        lost = target.dump()
        site.restore(backup)
        site.send(range(10, 20))
        for _ in range(2):
            assert "flowlog sink resync FILE.py out" in site.refusal("the cluster has lost")
        if is_emptied := make is OwnSink and not accepts_gap:
            with pytest.raises(FlowlogError, match="cannot delete the rows"):
                site.resync()
            target.rows.clear()
        site.resync(accepts_gap=accepts_gap, is_emptied=is_emptied)
        site.work()
        assert target.values() == [*range(10 if accepts_gap else 5), *range(10, 20)]
        site.stop()
        target.restore(lost)
        site.refusal("the cluster has lost")


@pytest.mark.parametrize("make", [Database, OwnSink])
def test_lost_records_are_noticed_when_the_group_has_kept_its_offsets(tmp_path, make):
    with closing(Site(make(tmp_path), "topic")) as site:
        site.work(range(5))
        backup = site.back_up()
        site.work(range(5, 10))
        site.restore(backup, with_offsets=False)
        site.send(range(10, 20))
        site.refusal("the cluster has lost")


@thorough
def test_the_checksum_in_the_target_decides_without_the_group(tmp_path):
    with closing(Site(target := Database(tmp_path), "topic")) as site:
        site.work([0])
        site.send([1])
        backup = site.back_up()
        site.work()
        site.restore(backup)  # The target is ahead of the group, but not of the topic.
        site.work([2])
        assert target.values() == [0, 1, 2]
        site.restore(backup)
        site.cluster.group("shop.out-sink").offsets.clear()
        site.send([3, 4])
        site.refusal("the cluster has lost")


def expire_group(site):
    site.stop()
    site.cluster.group("shop.out-sink").offsets.clear()


@pytest.mark.parametrize("make", [Folder, OwnSink, pytest.param(Lake, marks=thorough)])
def test_a_sink_goes_on_after_its_group_has_expired(tmp_path, make, caplog):
    with closing(Site(target := make(tmp_path), "topic")) as site:
        site.work([0])
        expire_group(site)
        site.work([1])
        site.stop()
        assert target.values() == [0, 1]
        assert ("has lost its offsets" in caplog.text) == (make is OwnSink)
        site.resync(accepts_gap=True)  # The release 0.2.0 asked for this.
        site.work([2])
        site.stop()
        assert target.values() == [0, 1, 2]


@pytest.mark.parametrize("make", [Folder, pytest.param(Lake, marks=thorough)])
def test_files_have_a_checksum_that_shows_a_restore_without_the_group(tmp_path, make):
    with closing(Site(make(tmp_path), "topic")) as site:
        site.work([0])
        site.stop()
        backup = site.back_up()
        site.work([1])
        site.restore(backup)
        site.send([2, 3])
        expire_group(site)
        site.refusal("the cluster has lost")


@pytest.mark.parametrize("unwritten_count", [0, 5])
def test_a_sink_goes_on_if_only_a_marker_has_expired_with_its_group(unwritten_count):
    with closing(Site(target := OwnSink(), "topic")) as site:
        transaction = Transaction(site.cluster.clock.now_s)
        site.cluster.write("numbers", (b"a", b"0", 10**12, None, None), 0, transaction)
        site.cluster.end_transaction(transaction, is_aborted=False)
        site.work()
        expire_group(site)
        for _ in range(unwritten_count):
            site.cluster.write("numbers", (b"a", b"9", 10**12, None, None), 0, None)
        site.admin.delete_records({Partition("numbers", 0): 2 + unwritten_count})
        if unwritten_count:
            assert "but it starts at" in site.gap()
        else:
            site.work([1])
            assert target.values() == [0, 1]


@pytest.mark.parametrize(
    "damage", ["DELETE FROM out", pytest.param("DROP TABLE out", marks=thorough)]
)
def test_a_ledger_of_events_is_refilled_after_a_reset(tmp_path, damage):
    with closing(Site(target := Database(tmp_path), "events")) as site:
        for cents in range(3):
            command = b'{"type":"Pay","cents":%d}' % cents
            site.write("shop-accounts-commands", (b"a", command, 10**12, None, None))
        site.work()
        before = target.values()
        site.reset()
        target.run(damage)
        site.resync()
        site.work()
        assert (target.values(), len(before)) == (before, 3)


@thorough
def test_results_that_a_reset_repeats_are_written_once(tmp_path):
    with closing(Site(target := Database(tmp_path))) as site:
        site.work(range(3))
        site.reset()
        site.work()
        assert len(target.values()) == 6
        site.resync()
        assert target.values() == [0, 1, 2]


@thorough
def test_a_target_without_offsets_gets_the_kept_results_again():
    with closing(Site(target := OwnSink(keeps_offsets=False))) as site:
        site.work(range(3))
        target.rows.clear()
        with pytest.raises(FlowlogError, match="is running"):
            site.resync(is_emptied=True)
        site.stop()
        site.resync(is_emptied=True)
        site.work()
        site.stop()
        site.work([3])
        assert target.values() == [0, 1, 2, 3]


@thorough
def test_expired_windows_and_rows_of_other_sinks_are_not_lost(tmp_path):
    with closing(Site(target := Database(tmp_path), "windows", keep="15s")) as site:
        for day in 1, 2, 3:
            site.work(range(day), time_ms=10**12 + day * 10**9)
        site.resync()
        assert target.values() == [1, 2, 3]
        site.run_for(20)
        with pytest.raises(FlowlogError, match="cannot write all results again"):
            site.resync()
        target.run("INSERT INTO flowlog_offsets VALUES ('other', 'out', 0, 1)")
        assert not site.resync().empties
        assert target.values() == [1, 2, 3]


@pytest.mark.parametrize("kind", ["stream", "table"])
@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=thorough if n < 5 else pytest.mark.slow) for n in range(30)]
)
def test_a_resync_survives_a_kill_at_each_step_with_traffic_and_faults(tmp_path, kind, seed):
    with closing(Site(target := Database(tmp_path), kind, seed)) as site:
        site.work([0], key="b")
        target.run("UPDATE out SET key = 'gone', value = 99")
        for number in range(1, 21):
            site.plan(number / 3, lambda number=number: site.send([number], key="ad"[number % 2]))
        site.start_workers(2)
        site.command(
            resync_sink(site.app, "out"), dies_after=1 + seed % (5 if kind == "table" else 3)
        )
        site.disturb(3, 2)
        again = site.command(resync_sink(site.app, "out"))
        site.disturb(4, 2)
        site.finish(again)
        site.work()
        assert target.values() == ([1, 10, 10] if kind == "table" else [*range(21)])


PROGRAM = """
import flowlog as fl
app = fl.App("repaired", partitions=2)
numbers = app.topic("numbers", value=int)
numbers.count(name="counts").to(fl.io.sql({!r}, table="out"))
"""


@thorough
def test_the_command_shows_its_plan_asks_and_repairs_beside_a_worker(tmp_path):
    target, file = Database(tmp_path), tmp_path / "repaired.py"
    file.write_text(PROGRAM.format(f"sqlite:///{target.path}"))
    app = load_app(str(file))
    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=None) as client,
    ):
        for key in "aab":
            client.send(app.topics["numbers"], 1, key=key)
        client.caught_up()
        target.run("UPDATE out SET key = 'gone' WHERE key = 'a'")
        command = [sys.executable, "-m", "flowlog", "-b", broker.bootstrap, "-o", "json"]
        command += ["sink", "resync", str(file), "counts-sql"]
        asked = subprocess.run(command, capture_output=True, text=True, input="")
        assert [row["action"] for row in json.loads(asked.stdout)] == ["delete", "write"]
        assert "not confirmed" in asked.stderr
        assert dict(target.run("SELECT * FROM out")) == {"gone": 2, "b": 1}
        subprocess.run([*command, "--yes"], check=True)
        assert dict(target.run("SELECT * FROM out")) == {"a": 2, "b": 1}

"""Files that fill tables: steps wait for them at the first start, and a save changes the rows."""

import gzip
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.io.files_source import reading as files_reading
from flowlog.streams.control.resources.connector_runs import stored_positions
from flowlog.streams.runtime.connectors.runner import Connectors
from flowlog.testing.workers import Faults, WorkerSimulation

RIDES = '{"rider": "a", "at": 1767000000000}\n{"rider": "b", "at": 1767000000001}\n'
RIDERS = '{"rider": "a", "name": "Ada"}\n{"rider": "b", "name": "Bo"}\n'
NAMED, UNNAMED = ["Ada", "Bo"], ["nobody"] * 2


@dataclass
class Ride:
    rider: str
    at: int


@dataclass
class Rider:
    rider: str
    name: str


def by_rider(source, name):
    return source.by(lambda one: one.rider, name=name)


def by_time(app, riders):
    return riders.to_table(name="latest", by_time=True)


TABLES = {
    "table": lambda app, riders: app.table(riders),
    "global": lambda app, riders: app.global_table(riders),
    "to_table": lambda app, riders: riders.to_table(name="latest"),
    "by": lambda app, riders: by_rider(riders, "riders-by").to_table(name="latest"),
}


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a worker of an app whose rides are ready two seconds before its riders."""
    (tmp_path / "rides.jsonl").write_text(RIDES)
    started = []

    def start(kind="table", source=None, ts=None):
        app = fl.App("taxi", partitions=1)
        files = fl.io.files(tmp_path / "rides.jsonl", value=Ride, key="rider", settle="0s")
        rides = by_rider(app.source("rides", files, ts=ts), "rides-by")
        source = source or fl.io.files(tmp_path / "riders*", value=Rider, key="rider")
        table = {**TABLES, "by_time": by_time}[kind](app, app.source("riders", source))
        options = {"on": lambda ride: ride.rider} if kind == "global" else {}

        @app.join(rides, table, how="left", to=app.topic("named", value=str), **options)
        def name(ride: Ride, rider: Rider | None) -> str:
            return rider.name if rider else "nobody"

        one = WorkerSimulation(app, 0, faults=Faults(slows_workers=False), runs_connectors=True)
        started.append(one)
        clock = SimpleNamespace(
            monotonic=lambda: one.admin.clock.monotonic_s(), time_ns=time.time_ns
        )
        monkeypatch.setattr(files_reading, "time", clock)
        one.start_workers(1)
        return one

    yield start
    for one in started:
        one.close()


def names(simulation, after_s=10):
    simulation.run_for(after_s)
    return sorted(one.value().decode() for one in simulation.cluster.read("named"))


@pytest.mark.parametrize("kind", TABLES)
def test_records_find_the_rows_of_a_file_that_is_read_later(tmp_path, start, kind, caplog):
    (tmp_path / "riders.jsonl").write_text(RIDERS)
    simulation = start(kind, ts="at")
    assert names(simulation) == NAMED
    assert not [one.message for one in caplog.records if one.levelname == "WARNING"]
    positions = stored_positions(simulation.admin, simulation.sessions()[0].topology.connectors[1])
    assert list(positions) == [str(tmp_path / "riders.jsonl")]


def test_a_computed_table_that_needs_the_times_of_its_rows_gets_a_warning(tmp_path, start, caplog):
    (tmp_path / "riders.jsonl").write_text(RIDERS)
    start("by_time", ts="at").run_for(1)
    assert (
        "name joins rides, which has ts=, with a table that is computed from riders" in caplog.text
    )


def test_the_wait_goes_on_after_a_restart_between_two_files(tmp_path, start):
    first, second = RIDERS.splitlines()
    (tmp_path / "riders-1.jsonl").write_text(first + "\n")
    (tmp_path / "riders-2.jsonl").write_text(second)  # An open line settles five times as long.
    simulation = start()
    assert names(simulation, 7) == []
    assert len(simulation.cluster.read("riders")) == 1
    simulation.stop_workers()
    simulation.start_workers(1)
    assert names(simulation, 20) == NAMED


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("riders*", None, "no file matches"),
        ("riders.jsonl", b"", "it is empty"),
        ("riders.jsonl.gz", gzip.compress(RIDERS.encode())[:20], "it lacks its end"),
    ],
    ids=["missing", "empty", "cut off"],
)
def test_a_file_without_rows_is_named_and_left_out(tmp_path, start, caplog, name, content, reason):
    if content is not None:
        (tmp_path / name).write_bytes(content)
    assert names(start()) == UNNAMED
    assert f"the steps start without {tmp_path / name}: {reason}" in caplog.text


def test_a_file_that_keeps_growing_is_named_and_left_out(tmp_path, start, caplog, monkeypatch):
    monkeypatch.setattr(files_reading, "CHANGING_S", 3)
    path = tmp_path / "riders.jsonl"
    path.write_text(RIDERS)
    simulation = start()
    for count in range(2, 14):
        path.write_text(RIDERS * count)
        found = names(simulation, 1)
    assert found == UNNAMED
    assert f"the steps start without {path}: it keeps changing" in caplog.text


def test_a_source_that_began_without_the_wait_is_not_waited_for(tmp_path, start, monkeypatch):
    """Its positions are like those of release 0.2.0, whose worker may still be the reader."""
    (tmp_path / "riders.jsonl").write_text(RIDERS)
    source = fl.io.files(tmp_path / "riders.jsonl", value=Rider, key="rider", settle="1h")
    with monkeypatch.context() as patch:
        patch.setattr(Connectors, "set_waits", lambda *_, **__: None)
        simulation = start(source=source)
        assert names(simulation) == UNNAMED
        simulation.stop_workers()
    simulation.write(
        "rides", (b"c", b'{"rider": "c", "at": 7}', simulation.admin.clock.now_ms(), None, None)
    )
    simulation.start_workers(1)
    assert names(simulation) == ["nobody"] * 3


def test_a_log_ends_its_backlog_after_the_lines_that_are_there(tmp_path):
    (tmp_path / "a.log").write_text("one\ntwo\n")
    source = fl.io.tail(tmp_path / "a.log")
    run = fl.io.SourceRun(app="a", name="s", positions={}, wait=lambda _: None, is_awaited=True)
    with closing(source.read(run)) as chunks:
        found = [(len(one.records), one.ends_backlog) for one in (next(chunks), next(chunks))]
    assert source.info.has_backlog
    assert found == [(2, False), (0, True)]


# A save in a running worker


def saved(simulation, path, *riders, text=None):
    """Return the names that rides of a, b and c get afterwards."""
    lines = [f'{{"rider": "{one[0].lower()}", "name": "{one}"}}\n' for one in riders]
    path.write_text("".join(lines) if text is None else text)
    simulation.run_for(15)
    count, now_ms = len(simulation.cluster.read("named")), simulation.admin.clock.now_ms()
    for key in "abc":
        ride = f'{{"rider": "{key}", "at": 7}}'.encode()
        simulation.write("rides", (key.encode(), ride, now_ms, None, None))
    simulation.run_for(5)
    return [one.value().decode() for one in simulation.cluster.read("named")[count:]]


@pytest.mark.parametrize("kind", ["table", "global", "to_table"])
def test_a_save_updates_and_deletes_rows_and_writes_only_those(tmp_path, start, kind):
    (path := tmp_path / "riders.jsonl").write_text(RIDERS)
    simulation = start(kind)
    assert saved(simulation, path, "Ada", "Bo", "Cy") == ["Ada", "Bo", "Cy"]
    assert saved(simulation, path, "Al", "Cy") == ["Al", "nobody", "Cy"]
    assert [(one.key(), bool(one.value())) for one in simulation.cluster.read("riders")[3:]] == [
        (b"a", True),
        (b"b", False),
    ]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "it is empty"),
        ("\n", "has no rows"),
        ('{"rider": "a", "name": "Al"}', "its last line has no line break"),
        ('{"rider": "a", "name": "Al"}\n{"rider": "b", "na', "its last line has no line break"),
        ('{"rider": "a", "name": "Al"}\n{"rider": "b"}\n', "riders.jsonl:2"),
        (RIDERS + '{"rider": "c", "na', "riders.jsonl:3"),
    ],
)
def test_a_file_that_is_half_written_or_bad_changes_nothing(tmp_path, start, caplog, text, reason):
    (path := tmp_path / "riders.jsonl").write_text(RIDERS)
    simulation = start()
    assert names(simulation) == NAMED
    assert saved(simulation, path, text=text) == ["Ada", "Bo", "nobody"]
    assert reason in caplog.text
    assert saved(simulation, path, "Al") == ["Al", "nobody", "nobody"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells who writes a file")
def test_a_shorter_file_counts_only_once_its_writer_has_closed_it(tmp_path, start):
    (path := tmp_path / "riders.jsonl").write_text(RIDERS)
    simulation = start()
    assert names(simulation) == NAMED
    with path.open("a"):
        assert saved(simulation, path, "Al") == ["Ada", "Bo", "nobody"]
    simulation.run_for(5)
    assert simulation.cluster.read("riders")[-1].value() is None


def test_of_several_files_the_last_one_with_a_key_counts(tmp_path, start):
    (tmp_path / "riders-9.jsonl").write_text(RIDERS)
    simulation = start()
    assert saved(simulation, tmp_path / "riders-10.jsonl", "Al", "Cy") == ["Al", "Bo", "Cy"]
    assert saved(simulation, tmp_path / "riders-9.jsonl", "Ann", "Bea") == ["Al", "Bea", "Cy"]
    assert saved(simulation, tmp_path / "riders-10.jsonl", "Cy") == ["Ann", "Bea", "Cy"]


def test_a_save_keeps_the_rows_of_a_file_that_was_moved_away(tmp_path, start, caplog):
    (tmp_path / "riders-1.jsonl").write_text(RIDERS)
    simulation = start()
    saved(simulation, tmp_path / "riders-2.jsonl", "Cy")
    (tmp_path / "riders-1.jsonl").unlink()
    assert saved(simulation, tmp_path / "riders-2.jsonl", "Cid") == ["Ada", "Bo", "Cid"]
    assert "the table keeps 2 keys that none of its files has" in caplog.text


def test_with_read_again_each_save_is_a_delivery_that_adds_rows(tmp_path, start):
    (path := tmp_path / "riders.jsonl").write_text(RIDERS)
    simulation = start(source=fl.io.files(path, value=Rider, key="rider", on_change="read_again"))
    assert names(simulation) == NAMED
    assert saved(simulation, path, "Cy") == ["Ada", "Bo", "Cy"]

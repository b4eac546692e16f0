"""At the first start, steps wait for the files that fill their tables."""

import gzip
import time
from contextlib import closing
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.io import files_reading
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
        table = TABLES[kind](app, app.source("riders", source))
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
    simulation = start(kind, ts="at" if kind in ("table", "global") else None)
    assert names(simulation) == NAMED
    assert not [one.message for one in caplog.records if one.levelname == "WARNING"]
    positions = stored_positions(simulation.admin, simulation.sessions()[0].topology.connectors[1])
    assert list(positions) == [str(tmp_path / "riders.jsonl")]


def test_records_that_are_older_than_a_computed_table_get_a_warning(tmp_path, start, caplog):
    (tmp_path / "riders.jsonl").write_text(RIDERS)
    start("to_table", ts="at").run_for(1)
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

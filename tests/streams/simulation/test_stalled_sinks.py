"""A sink that keeps failing to write is reported as without progress, and a healthy sink is not."""

import logging

import pytest

import flowlog as fl
from tests.streams.simulation.mirror import Mirror

pytestmark = pytest.mark.thorough

WARNING = "sink mirror/archive makes no progress"


@pytest.fixture
def mirror():
    with Mirror(sinks=["archive"]) as mirror:
        yield mirror


def stalled_s(mirror):
    return mirror.statuses()["archive"].stalled_s


def fail(*_):
    raise ConnectionError("away")


@pytest.mark.parametrize(("call", "purpose"), [("open", "to open"), ("write", "to write to")])
def test_retries_add_up_until_the_sink_writes(mirror, caplog, call, purpose):
    caplog.set_level(logging.INFO, "flowlog.streams.connectors")
    sink = mirror.sinks["archive"]
    setattr(sink, call, fail)
    mirror.upstream.change(a=1)
    mirror.start_workers(1)
    mirror.run_for(100)
    assert stalled_s(mirror) > 80
    assert caplog.text.count(f"{WARNING}: it has waited 60 s {purpose} rows") == 1
    assert caplog.text.count(WARNING) == 1
    delattr(sink, call)
    mirror.run_for(20)
    assert (sink.values, stalled_s(mirror)) == ([1], 0)
    assert "sink mirror/archive no longer waits for rows" in caplog.text


def test_an_idle_sink_is_not_reported_after_a_write_that_only_seemed_to_fail(mirror, caplog):
    sink = mirror.sinks["archive"]

    def write_and_fail(batch):
        del sink.write
        sink.write(batch)
        fail()

    sink.write = write_and_fail
    mirror.work(a=1)
    mirror.run_for(100)
    assert (sink.values, stalled_s(mirror)) == ([1], 0)
    assert WARNING not in caplog.text


def test_a_sink_that_collects_rows_for_a_batch_is_not_reported(caplog):
    class Collecting(Mirror):
        def version(self, number):
            self.sinks["archive"].info = fl.io.SinkInfo(
                kind="list", description="rows", batch_s=600
            )
            return super().version(number)

    with Collecting(sinks=["archive"]) as mirror:
        mirror.upstream.change(a=1)
        mirror.start_workers(1)
        mirror.run_for(100)
        assert mirror.statuses()["rows"].records == 1
        assert (mirror.sinks["archive"].values, stalled_s(mirror)) == ([], 0)
    assert WARNING not in caplog.text

"""How a worker starts, starts again and ends."""

import gc
import signal
import threading
from contextlib import closing, nullcontext
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import ANY, Mock

import pytest

import flowlog as fl
from flowlog.base import own_process as process
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.settings import DEFAULT_BOOTSTRAP
from flowlog.config.sections import HttpSettings
from flowlog.errors import FlowlogError
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import NotHereError, ProcessingError
from flowlog.streams.runtime import worker as module
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport
from tests.streams.runtime.small_apps import counting
from tests.streams.runtime.stepped_worker import ROW

OPENERS = ("open_output", "open_input")


class Run:
    """A whole `Worker` on a cluster in memory, which has two records."""

    def __init__(self, patch, app, **options):
        patch.setattr(process, "gc", Mock(wraps=gc, collect=Mock(), freeze=Mock(), unfreeze=Mock()))
        self.cluster, self.stop, self.disk = MemoryCluster(), threading.Event(), Disk()
        self.cluster.create_topic("in", 1)
        for _ in range(2):
            self.cluster.write("in", ROW)
        self.transport = MemoryTransport(self.cluster)
        self.transport.cluster = Mock()
        self.open = set()
        for name in OPENERS:
            patch.setattr(self.transport, name, self._tracked(getattr(self.transport, name)))
        patch.setattr(module, "open_transport", lambda *_: self.transport)
        patch.setattr(module, "RESTART_PAUSE_S", 0)
        self.worker = module.Worker(
            app, bootstrap="a:1", open_store=self.disk.open_store, **options
        )

    def run(self):
        self.worker.run(self.stop)

    def is_closed(self):
        work = self.transport.machine._background
        stores = self.disk._stores.values()
        is_open = any(not one.has_ended for one in work) or any(one.is_open for one in stores)
        return not (self.open or is_open or self.cluster.group("app").members)

    def _tracked(self, opener):
        def open_tracked(*arguments, **options):
            self.open.add(opened := opener(*arguments, **options))
            close, poll = opened.close, getattr(opened, "poll", None)
            opened.close = lambda: (close(), self.open.discard(opened))
            if opener.__name__ == "open_input":
                run_background = self.transport.machine.run_background
                opened.poll = lambda *a, **k: (run_background(), poll(*a, **k))[1]
            return opened

        return open_tracked


@pytest.mark.parametrize("fails", [False, True])
def test_only_an_orderly_stop_commits_but_any_closes_everything(monkeypatch, fails):
    app, thresholds = fl.App("app"), gc.get_threshold()

    @app.table(app.topic("in", value=int))
    def seen(count: int, _: int) -> int:
        assert gc.get_threshold() == process.GC_THRESHOLDS
        assert (run.worker.standby_count(), run.worker.standby_lag()) == (0, 0)
        if count:
            run.stop.set()
            assert not fails
        return count + 1

    run = Run(monkeypatch, app, http="127.0.0.1:0", standbys=True)
    with pytest.raises(ProcessingError) if fails else nullcontext():
        run.run()
    [entry] = run.cluster.group("app").offsets.values()
    position = decode_position(entry.metadata)
    assert (position.offset, position.owner) == (0 if fails else 2, run.worker.own_address)
    assert (run.is_closed(), gc.get_threshold()) == (True, thresholds)
    assert "flowlog-http" not in {thread.name for thread in threading.enumerate()}
    with pytest.raises(FlowlogError, match="does not run"):
        seen.local.get("k")


@pytest.mark.parametrize("failing", ["create_topic", "open_output", "open_input", "subscribe"])
def test_a_worker_that_fails_at_its_start_leaves_nothing_open(monkeypatch, failing):
    run = Run(monkeypatch, counting(), standbys=True)
    fail = Mock(side_effect=ClientError("no", code="NOT_ALLOWED"))
    if failing == "subscribe":
        monkeypatch.setattr("flowlog.streams.transports.memory.readers.MemoryInput.subscribe", fail)
    elif failing == "create_topic":
        monkeypatch.setattr(MemoryAdmin, failing, fail)
    else:
        monkeypatch.setattr(run.transport, failing, fail)
    with pytest.raises(ClientError):
        run.run()
    assert run.is_closed()


@pytest.mark.parametrize(
    ("code", "failure_count", "starts"),
    [("TIMED_OUT", 2, True), ("TIMED_OUT", 9, False), ("NOT_ALLOWED", 1, False)],
)
def test_a_starting_worker_waits_a_minute_for_a_broker_that_fails(
    monkeypatch, code, failure_count, starts
):
    run, attempts = Run(monkeypatch, counting()), []

    def prepare(*arguments, **options):
        attempts.append(None)
        if len(attempts) <= failure_count:
            run.cluster.clock.advance(20)
            raise ClientError("no", code=code)
        run.stop.set()
        return AppTopics(*arguments, **options)

    monkeypatch.setattr("flowlog.streams.runtime.session.AppTopics", prepare)
    with nullcontext() if starts else pytest.raises(ClientError):
        run.run()
    assert ("app-seen-changelog" in run.cluster.topics) == starts


def test_between_two_sessions_the_probes_answer_and_global_tables_are_refused(monkeypatch):
    app, seen = fl.App("app"), []
    app.stream(app.topic("in", value=int), name="step")(lambda _: None)
    run = Run(monkeypatch, app, http="127.0.0.1:0")

    def status_of(path):
        with closing(HTTPConnection(run.worker.own_address)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status

    def look(_stop):
        with pytest.raises(NotHereError, match="starting again"):
            seen.append(run.worker.global_rows)
        seen.extend(map(status_of, ("/healthz", "/readyz")))
        run.stop.set()

    monkeypatch.setattr(module.Session, "step", Mock(side_effect=ClientError("", code=TIMED_OUT)))
    monkeypatch.setattr(run.worker, "_stay_out", look)
    run.run()
    assert seen == [200, 503]


def test_a_worker_with_a_wrong_address_fails_at_once(monkeypatch):
    run = Run(monkeypatch, counting())
    run.transport.cluster.metadata.side_effect = ClientError("no", code="CANNOT_CONNECT")
    with pytest.raises(ClientError):
        run.run()
    assert (run.transport.cluster.metadata.call_count, [*run.cluster.topics]) == (1, ["in"])


@pytest.mark.parametrize(
    ("given", "variable", "bootstrap"),
    [("a:1", "b:1", "a:1"), (None, "b:1", "b:1"), (None, "", DEFAULT_BOOTSTRAP)],
)
def test_a_signal_stops_the_worker(monkeypatch, given, variable, bootstrap):
    mocks = Mock()
    for name in "Worker", "configure_logging":
        monkeypatch.setattr(f"flowlog.running.workers.{name}", getattr(mocks, name))
    mocks.Worker.return_value.run.side_effect = lambda _: signal.raise_signal(signal.SIGTERM)
    before = signal.getsignal(signal.SIGTERM)
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", variable)
    counting().run(given, state_dir="state", settings={"linger.ms": 1})
    mocks.Worker.assert_called_once_with(
        ANY,
        bootstrap=bootstrap,
        state_dir=Path("state"),
        http=None,
        client_config={"linger.ms": "1"},
        standbys=False,
        state_memory=None,
        access=HttpSettings(),
        transport=None,
        open_pages=ANY,
        backlog=None,
    )
    [stop] = mocks.Worker().run.call_args.args
    assert (stop.is_set(), mocks.configure_logging.called) == (True, False)
    assert signal.getsignal(signal.SIGTERM) == before


@pytest.mark.parametrize(
    ("options", "variable", "folder", "memory"),
    [
        ({}, "", "flowlog-state", "512MB"),
        ({}, "1GB", "flowlog-state", "1GB"),
        ({"state_dir": Path("own"), "state_memory": "2GB"}, "1GB", "own", "2GB"),
    ],
)
def test_state_options_override_the_environment(monkeypatch, options, variable, folder, memory):
    monkeypatch.setenv("FLOWLOG_STATE_MEMORY", variable)
    monkeypatch.setattr(module, "StateMemory", str)
    monkeypatch.setattr(module, "StoreFolders", opener := Mock())
    module.Worker(counting(), bootstrap="a:1", **options)
    opener.assert_called_once_with(Path(folder, "app"), memory, ANY, deletes_former_guests=True)

"""A worker ends if its login is refused for good, and only then."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.client.admin.users import UserAdmin
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings, parse_bootstrap
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.transports.kafka import login_watch
from flowlog.testing.broker_process import BrokerProcess
from tests.broker.gate.users import GUARDED
from tests.broker.security.secured import Keys
from tests.waiting import wait_until

REFUSED, AWAY, OK = "AUTH_FAILED", "CANNOT_CONNECT", None


@pytest.mark.parametrize(
    ("answers", "patience_s", "ends"),
    [
        ([REFUSED, REFUSED], 0, True),
        ([REFUSED, AWAY], 0, True),
        ([REFUSED, OK], 0, False),
        ([AWAY, AWAY], 0, False),
        ([REFUSED, REFUSED, REFUSED, REFUSED, OK], 3600, False),
    ],
)
def test_only_a_lasting_refusal_by_all_stops_it(monkeypatch, answers, patience_s, ends):
    left = list(answers)

    def metadata():
        if code := left.pop(0):
            raise ClientError("no", code=code)

    monkeypatch.setattr(login_watch, "Cluster", lambda _: SimpleNamespace(metadata=metadata))
    monkeypatch.setattr(login_watch, "PATIENCE_S", patience_s)
    monkeypatch.setattr(login_watch, "PAUSE_S", 0)
    settings = ClientSettings(properties={"security.protocol": "sasl_ssl"})
    watch = login_watch.LoginWatch(settings, lambda: parse_bootstrap("a,b"))
    shared, raised = threading.Event(), None
    try:
        with watch.watching(shared) as own:
            watch.note_refusal()
            wait_until(lambda: not watch._looking.locked(), what="the verdict")
            is_stopped = own.is_set()
    except ClientError as error:
        raised = error.code
    assert (is_stopped, raised) == ((True, REFUSED) if ends else (False, None))
    assert not left
    assert not shared.is_set()


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_worker_ends_after_its_password_has_changed(tmp_path, monkeypatch):
    monkeypatch.setattr(login_watch, "PATIENCE_S", 1)
    keys, stop = Keys(tmp_path / "keys"), threading.Event()
    few_partitions = {name: value for name, value in GUARDED.items() if "partitions" in name}
    app = fl.App("shop", partitions=1)
    app.topic("orders", value=int).to(app.topic("copies", value=int))
    with (
        BrokerProcess(tmp_path / "data", keys.broker() | few_partitions) as broker,
        ThreadPoolExecutor() as pool,
    ):
        address = broker.bootstrap
        worker = Worker(app, bootstrap=address, client_config=keys.client(), state_dir=tmp_path)
        running = pool.submit(worker.run, stop, owns_process=False)
        try:
            wait_until(lambda: running.done() or worker.is_ready(), what="the worker")
            settings = ClientSettings(address, keys.client(user="admin"))
            with closing(UserAdmin(settings)) as users:
                users.set_password("alice", "new", mechanism="SCRAM-SHA-512", iterations=4096)
            broker.stop()
            broker.start()
            assert running.exception(120).code == REFUSED
            assert worker.unready_reason() == "the brokers refuse its login"
        finally:
            stop.set()

"""`flowlog app top`, `/v1/activity` and `/metrics` of real workers."""

import json
import socket
import sys
import threading
import time
from contextlib import contextmanager
from urllib.request import ProxyHandler, build_opener
from uuid import uuid4

import pytest
from prometheus_client import REGISTRY, Counter
from prometheus_client.parser import text_string_to_metric_families

import flowlog as fl
from flowlog.base.ports import free_port, free_range
from flowlog.cli.apps import state
from flowlog.cli.apps.top import _title, count_notes
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.activity import reading
from flowlog.streams.activity.reading import find_apps, read_app, read_worker
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.activity.summary import AppActivity, WorkerActivity
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import RunningWorker, producing
from tests.process import Process
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e


def five_steps(slow, **options):
    """`slow` is called in the third, whose options these are."""
    app = fl.App(f"top-{uuid4().hex[:8]}", partitions=1, on_error="skip")
    stream = app.topic(app.name, value=int)

    def quick(number: int) -> int:
        return number

    def third(number: int) -> int:
        slow(number)
        return number

    for name in "first", "second", "third", "fourth", "fifth":
        is_slow = name == "third"
        stream = app.stream(stream, name=name, **(options if is_slow else {}))(
            third if is_slow else quick
        )
    return app


@contextmanager
def running(app, broker, folder, count, **options):
    with RunningWorker(app, broker.bootstrap, folder, **options) as worker:
        with producing(broker.bootstrap) as producer:
            for number in range(count):
                producer.produce(app.name, b"%d" % number)
        yield worker


def cluster_of(broker):
    return Cluster(ClientSettings(bootstrap=broker.bootstrap))


def scrape(address):
    """By name and the values of the labels."""
    with build_opener(ProxyHandler({})).open(f"http://{address}/metrics", timeout=20) as answer:
        families = text_string_to_metric_families(answer.read().decode())
    return {(s.name, *s.labels.values()): s.value for one in families for s in one.samples}


def top(ask, app, *more):
    return json.loads(ask("app", "top", app.name, "--interval", "0.5", "-o", "json", *more))


@pytest.mark.thorough
@pytest.mark.parametrize("options", [{}, {"concurrency": 4}], ids=["plain", "in the pool"])
def test_a_step_of_40_ms_among_five_is_named(ask, flowlog_broker, tmp_path, options):
    app = five_steps(lambda number: time.sleep(0.04), **options)
    with running(app, flowlog_broker, tmp_path, 5_000):
        wait_until(lambda: top(ask, app)["busiest_step"] == "third", what="named")
        assert "busiest step: third" in ask("app", "top", app.name, "--once", "--interval", "1")


@pytest.mark.thorough
def test_the_step_is_named_before_its_batch_ends(ask, flowlog_broker, tmp_path):
    entered, may_return = threading.Event(), threading.Event()
    app = five_steps(lambda number: (entered.set(), may_return.wait(60)))
    with running(app, flowlog_broker, tmp_path, 1):
        try:
            assert entered.wait(60)
            document = top(ask, app)
        finally:
            may_return.set()
    assert document["busiest_step"] == "third"
    assert [step["outcomes"]["processed"] for step in document["steps"]] == [0] * 6


@pytest.mark.thorough
def test_metrics_and_errors_reach_their_readers(ask, flowlog_broker, tmp_path, request):
    own = Counter("shop_orders", "Of the app itself.")
    request.addfinalizer(lambda: REGISTRY.unregister(own))

    def step(number):
        own.inc()
        if number == 1:
            raise ValueError("\x1b[2Jbad")

    app = five_steps(step)
    with running(app, flowlog_broker, tmp_path, 3) as worker:
        wait_until(lambda: worker.ask("/v1/activity")["topics"] == {app.name: 3}, what="committed")
        samples = scrape(worker.worker.own_address)
        table = ask("app", "top", app.name, "--once", "--interval", "0.1")
        assert "another app" in read_worker(
            worker.worker.access, "other", worker.worker.own_address
        )
    assert samples["shop_orders_total",] == 3
    assert samples["flowlog_stream_records_total", app.name, "skipped", "third"] == 1
    assert samples["flowlog_stream_records_total", app.name, "processed", "fifth"] == 2
    assert rf"{app.name}-0@1  ValueError: \x1b[2Jbad" in table
    assert app.name in find_apps(admin_of(cluster_of(flowlog_broker)))
    assert top(ask, app)["workers"] == []


@pytest.mark.thorough
def test_a_worker_that_cannot_be_read_is_named_as_such(flowlog_broker, tmp_path):
    app, cluster = five_steps(print), cluster_of(flowlog_broker)

    def statuses():
        return [worker.status for worker in read_app(admin_of(cluster), app.name).workers]

    with running(app, flowlog_broker, tmp_path, 0) as worker:
        wait_until(lambda: statuses() == ["ok"], what="found")
        worker.worker._server.stop()
        [found] = read_app(admin_of(cluster), app.name).workers
        assert (found.status, "does not respond" in found.problem) == ("unreachable", True)
    worker = RunningWorker(app, flowlog_broker.bootstrap, tmp_path, http=None)
    worker.is_ready = worker.worker.is_ready
    with worker:
        wait_until(lambda: statuses() == ["no_http"], what="named")


@pytest.mark.thorough
def test_each_of_several_processes_is_found_and_scraped(flowlog_broker, tmp_path):
    name, port, cluster = f"top-{uuid4().hex[:8]}", free_range(2), cluster_of(flowlog_broker)
    (tmp_path / "shop.py").write_text(
        "import flowlog as fl, prometheus_client\n"
        "prometheus_client.Gauge('shop_open', 'Its own.').set(1)\n"
        f"app = fl.App({name!r}, partitions=2)\n"
        f"app.topic({name!r}, value=int).count(name='counts')\n"
    )
    command = [sys.executable, "-m", "flowlog", "worker", "shop.py", "--processes", "2"]
    command += ["--http", f"127.0.0.1:{port}", "-b", flowlog_broker.bootstrap]
    addresses = {f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"}

    def found():
        return {one.address for one in read_app(admin_of(cluster), name).workers if one.report}

    with Process(command, cwd=tmp_path) as process:
        try:
            wait_until(lambda: found() == addresses, what="found")
            scrapes = [scrape(address) for address in addresses]
        finally:
            process.terminate()
    for samples in scrapes:
        assert (samples["shop_open",], samples["flowlog_stream_tasks", name, "running"]) == (1, 1)


@pytest.mark.parametrize("status", ["no_http", "unreachable"])
def test_a_worker_with_only_connectors_is_listed_though_it_cannot_be_read(
    flowlog_broker, monkeypatch, status
):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = "" if status == "no_http" else f"127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setattr(reading, "connector_workers", lambda *_: {"pipes": {address}})
        [worker] = read_app(admin_of(cluster_of(flowlog_broker)), "pipes").workers
    assert (worker.address, worker.status) == (address, status)


def test_an_app_without_known_inputs_has_no_lag_of_zero():
    document = {"app": "shop", "workers": [], "inputs": [], "busiest_step": None}
    assert _title(document) == ["app shop", "0 workers"]


def test_an_unknown_app_is_an_error(run, flowlog_broker):
    code, _, err = run("app", "top", "nothing", "--once", "-b", flowlog_broker.bootstrap)
    assert (code, "no app 'nothing' has run" in err) == (2, True)


@pytest.mark.parametrize(
    ("has_report", "share", "rate", "words"),
    [
        (False, None, 0, "no worker can be read; it is new"),
        (True, None, 0, "two readings"),
        (True, 1.0, 0, "longer --interval"),
        (True, 1.0, 5, "totals count since the living workers started"),
    ],
)
def test_missing_rates_have_a_reason(has_report, share, rate, words):
    report = WorkerReport(app="shop", run_id="1") if has_report else None
    worker = WorkerActivity("m", "h", "", "unknown", "it is new", report, share)
    activity = AppActivity("shop", (worker,), topic_rates={"orders": rate})
    assert words in count_notes(activity, activity, has_lag=True)[0]


@pytest.mark.thorough
def test_state_finds_the_workers_of_a_table(run, flowlog_broker, tmp_path, monkeypatch):
    monkeypatch.setattr(state, "DEFAULT_WORKER", f"127.0.0.1:{free_port()}")
    app = fl.App(f"top-{uuid4().hex[:8]}", partitions=1)
    table, broker = f"{app.name}-counts", ("-b", flowlog_broker.bootstrap)
    app.topic(app.name, value=int).count(name=table)
    with running(app, flowlog_broker, tmp_path, 0):
        assert (
            run("produce", app.name, *broker, "--format", "jsonl", stdin='{"key":"a","value":"7"}')[
                0
            ]
            == 0
        )
        wait_until(
            lambda: '"value": 1' in run("state", "get", table, "a", *broker)[1], what="found"
        )
        code, _, err = run("state", "get", "other", "a", *broker)
    assert (code, "--http HOST:PORT; no worker that answers has a table" in err) == (3, True)

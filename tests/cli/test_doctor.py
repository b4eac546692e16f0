"""`flowlog doctor`: each fault is named, with its remedy."""

import json
import resource
import socket
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from types import SimpleNamespace
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog import __version__
from flowlog.base.ports import free_ports
from flowlog.broker import embedded
from flowlog.broker.cluster.joining import JOIN
from flowlog.broker.handlers import describe_cluster
from flowlog.cli.common.loading import load_app
from flowlog.cli.diagnose.doctor import cluster as cluster_checks
from flowlog.cli.diagnose.doctor import gathered_views
from flowlog.cli.diagnose.doctor.app import (
    check_deleted,
    check_errors,
    check_lag,
    check_steps,
    check_waits,
    check_workers,
)
from flowlog.client.admin.broker_versions import broker_versions
from flowlog.client.admin.cluster_admin import (
    Broker,
    ClusterState,
    PartitionState,
    QuorumMember,
    QuorumState,
)
from flowlog.client.admin.cut_links import Links
from flowlog.client.errors import ClientError
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.records import native
from flowlog.streams.activity.report import (
    STUCK,
    ErrorReport,
    Graph,
    GraphStep,
    GraphView,
    GraphViewsTask,
    StepReport,
    TaskReport,
    WorkerReport,
)
from flowlog.streams.activity.summary import AppActivity, StepActivity, WorkerActivity, summarize
from flowlog.testing.broker_process import BrokerProcess
from flowlog.wire.links import BrokerLinks
from tests.broker.security.secured import Keys
from tests.console.world import broker_with_set_aside_records
from tests.e2e.running_worker import RunningWorker, producing
from tests.e2e.waiting import wait_until

APP = """
import flowlog as fl

app = fl.App({name!r}, partitions=1, on_error=fl.dlq())
numbers = app.topic({topic!r}, value=int)
numbers.count(name={table!r})


@app.stream(numbers)
def invert(number: int) -> float:
    return 1 / number
"""


@pytest.fixture
def doctor(run):
    """Returns the exit code, and the last finding of each check."""

    def doctor(bootstrap, *more):
        code, out, _ = run("doctor", "-b", bootstrap, "-o", "json", *more)
        rows = json.loads(out)
        assert all(row["hint"] for row in rows if row["status"] in ("warning", "failed"))
        return code, {row["check"]: SimpleNamespace(**row, command=row["try"]) for row in rows}

    return doctor


def closed_port():
    return f"127.0.0.1:{free_ports(1)[0]}"


# Installation and connection


def test_a_healthy_cluster_passes(run, flowlog_broker):
    code, out, _ = run("doctor", "-b", flowlog_broker.bootstrap)
    assert [line for line in out.splitlines() if line.isalpha()] == [
        "installation",
        "connection",
        "cluster",
    ]
    assert (code, "leads the quorum" in out, "no transaction hangs" in out) == (0, True, True)


def test_a_library_that_does_not_load_ends_the_checks(doctor, monkeypatch):
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    code, found = doctor(closed_port())
    assert (code, found["libraries"].command) == (6, "pip install --force-reinstall rocksdict")
    assert found["connection"].status == "skipped"


def test_a_missing_native_codec_is_a_warning_with_its_cause(doctor, monkeypatch):
    monkeypatch.setattr(native, "codec", None)
    monkeypatch.setattr(native, "why_missing", "it was not built")
    found = doctor(closed_port())[1]["native-codec"]
    assert (found.status, found.message) == ("warning", "it was not built")


def test_only_strict_fails_on_a_warning(doctor, flowlog_broker, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (256, 256))
    code, found = doctor(flowlog_broker.bootstrap)
    assert (code, found["open-files"].status) == (0, "warning")
    assert doctor(flowlog_broker.bootstrap, "--strict")[0] == 6


def test_a_mistake_in_the_settings_is_a_finding(doctor):
    for arguments in (["host:port"], [closed_port(), "--config", "missing.toml"]):
        code, found = doctor(*arguments)
        assert (code, found["settings"].status) == (6, "failed")


def test_nothing_listens(doctor):
    code, found = doctor(closed_port(), "shop")
    assert "nothing listens there" in found["bootstrap"].message
    assert (code, found["cluster"].status, found["app"].status) == (6, "skipped", "skipped")


def test_a_name_that_does_not_resolve(doctor, monkeypatch):
    def unknown(*arguments):
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert "kafka:9092: the name does not resolve" in doctor("kafka")[1]["bootstrap"].message


@contextmanager
def serving(answer):
    """A port that calls `answer` with each connection."""

    def serve():
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection, suppress(OSError):
                    connection.settimeout(5)
                    answer(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        with suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.thorough
def test_a_port_of_another_protocol(doctor):
    with serving(lambda peer: peer.recv(4096) and peer.sendall(b"HTTP/1.1 400 Bad\r\n\r\n")) as at:
        found = doctor(at, "--timeout", "1")[1]
    assert "does not answer as a Kafka broker" in found["protocol"].message


@pytest.mark.thorough
def test_a_client_that_expects_tls_of_a_plain_broker(doctor, flowlog_broker):
    found = doctor(flowlog_broker.bootstrap, "-X", "security.protocol=ssl")[1]["protocol"]
    assert "expects the security protocol plaintext" in found.message


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("listener", "changes", "words"),
    [
        ("SASL_SSL", {}, ""),
        (
            "SASL_SSL",
            {"security.protocol": "sasl_plaintext"},
            "expects the security protocol sasl_ssl",
        ),
        ("SASL_SSL", {"security.protocol": "ssl"}, "sasl.mechanism and a login"),
        ("SASL_SSL", {"ssl.ca.location": None}, "the authority that signed the broker's"),
        ("SASL_SSL", {"sasl.password": "wrong"}, "the password"),
        ("SASL_SSL", {"sasl.mechanism": "PLAIN"}, "SCRAM-SHA-512"),
        ("SSL", {"security.protocol": "ssl"}, "may require a certificate"),
        ("other name", {}, "a name that the broker's certificate has"),
        ("expired", {}, "renew"),
    ],
)
def test_a_secured_broker(doctor, tmp_path, listener, changes, words):
    keys = Keys(tmp_path)
    if listener == "other name":
        keys.certificate("node", ["elsewhere.test"])
    elif listener == "expired":
        keys.certificate("node", ["127.0.0.1"], days=-0.001)
    own = keys.broker("SSL" if listener == "SSL" else "SASL_SSL")
    settings = {name: value for name, value in (keys.client() | changes).items() if value}
    if settings["security.protocol"] == "ssl":
        settings = {name: value for name, value in settings.items() if "sasl" not in name}
    properties = [part for name, value in settings.items() for part in ("-X", f"{name}={value}")]
    with embedded.Broker(properties=own | {"sasl.enabled.mechanisms": "SCRAM-SHA-512"}) as broker:
        code, found = doctor(broker.bootstrap, *properties)
    assert words in found["protocol"].message + found["protocol"].hint
    assert code == (6 if words else 0)


@pytest.mark.thorough
def test_an_advertised_address_that_does_not_answer(doctor, tmp_path):
    wrong = closed_port()
    with BrokerProcess(tmp_path, {"advertised.listeners": f"PLAINTEXT://{wrong}"}) as broker:
        code, found = doctor(f"127.0.0.1:{broker.port}")
    assert (code, found["protocol"].status) == (6, "ok")
    assert f"advertises {wrong}: nothing listens" in found["advertised"].message


# The cluster


def test_a_broker_shows_its_own_version_or_that_it_reports_none(doctor, monkeypatch):
    with embedded.Broker() as broker:
        for version, words in ("7.8.9", "runs flowlog 7.8.9"), ("", "reports no version"):
            monkeypatch.setattr(describe_cluster, "__version__", version)
            code, found = doctor(broker.bootstrap)
            assert code == 0
            assert f"broker 1 {words}" in found["broker-version"].message


@pytest.mark.thorough
def test_different_retention_of_brokers_is_a_warning_until_it_is_set_for_all(doctor, run, tmp_path):
    with BrokerProcess(tmp_path / "first", {}) as first:
        joining = {"node.id": "2", JOIN: first.bootstrap, "log.retention.hours": "1"}
        with BrokerProcess(tmp_path / "second", joining):
            wait_until(lambda: "retention" in doctor(first.bootstrap)[1], what="compared")
            found = doctor(first.bootstrap)[1]["retention"]
            assert found.status == "warning"
            assert "log.retention.ms: 604800000 on broker 1, 3600000 on broker 2" in found.message
            assert run("cluster", "health", "-b", first.bootstrap)[0] == 0
            assert run("cluster", "set", "log.retention.ms=-1", "-b", first.bootstrap)[0] == 0
            wait_until(lambda: "retention" not in doctor(first.bootstrap)[1], what="the same")


def test_a_broker_that_is_down_does_not_hide_the_versions_of_the_others(flowlog_broker):
    settings = ClientSettings(flowlog_broker.bootstrap)
    brokers = {1: settings.addresses()[0], 2: Address("127.0.0.1", free_ports(1)[0])}
    with closing(WireClient(settings)) as wire:
        assert broker_versions(wire, brokers) == {1: f"flowlog {__version__}", 2: None}


def test_problems_of_the_cluster_are_grouped_and_judged_by_its_own_clock(monkeypatch):
    members = tuple(QuorumMember(node, True, 5, 1_000, 1_000, None) for node in (1, 2))
    brokers = tuple(Broker(node, Address("host", node), None, node == 3) for node in (1, 2, 3))
    partitions = [PartitionState("a", number, 1, (1, 3), (1,)) for number in range(7)]
    partitions.append(PartitionState("b", 0, None, (3,), (3,)))
    state = ClusterState("id", QuorumState(1, 1, 5, members), brokers, tuple(partitions), ())
    monkeypatch.setattr(cluster_checks.ClusterAdmin, "describe", lambda admin: state)
    monkeypatch.setattr(cluster_checks.ClusterAdmin, "links", lambda *_: Links(frozenset({1, 2})))
    monkeypatch.setattr(cluster_checks.ClusterAdmin, "set_aside_on", lambda admin, broker: [])
    monkeypatch.setattr(cluster_checks.ClusterAdmin, "tiering_problems_on", lambda *_: [])
    findings = cluster_checks.check_health(SimpleNamespace(settings=ClientSettings()))
    found = {one.check: one for one in findings}
    assert {check: one.status for check, one in found.items()} == {
        **dict.fromkeys(["broker-away", "under-replicated", "offline"], "failed"),
        "clock": "warning",
    }
    assert "a-4 and 2 more (not in sync: 3)" in found["under-replicated"].message


@pytest.mark.parametrize(
    ("running", "silent", "kinds"),
    [
        pytest.param({1, 2, 3}, (1,), ["link-cut", "offline"], id="behind a cut link"),
        pytest.param({3}, (1, 2), ["cut-off", "offline"], id="the others are silent for all"),
        pytest.param({1, 2}, None, ["voter-away", "broker-away", "offline"], id="down"),
    ],
)
def test_only_a_broker_that_is_down_is_to_be_started(running, silent, kinds):
    members = [QuorumMember(node, True, 5, 0 if node == 3 else 99_000, 0, None) for node in (1, 3)]
    brokers = tuple(Broker(node, Address("host", node), None, node == 3) for node in (1, 2, 3))
    offline = (PartitionState("b", 0, None, (3,), (3,)),)
    state = ClusterState("id", QuorumState(1, 1, 5, tuple(members)), brokers, offline, ())
    report = BrokerLinks(3, silent, True) if silent else BrokerLinks(1, (3,), False)
    problems = state.problems(0, Links(frozenset(running), (report,)))
    assert [problem.problem for problem in problems] == kinds
    assert ("start 3" in problems[-1].detail) == (3 not in running)


def test_records_that_are_set_aside_fail_as_in_cluster_health(doctor, run, tmp_path):
    with broker_with_set_aside_records(tmp_path) as bootstrap:
        assert run("cluster", "health", "-b", bootstrap)[0] == 6
        code, found = doctor(bootstrap)
    assert code == 6
    assert "flowlog log aside export" in found["set-aside"].message


def test_the_last_line_counts_the_checks_that_could_not_run(run, flowlog_broker, monkeypatch):
    def deny(*_, **__):
        raise ClientError("denied", code="NOT_ALLOWED")

    monkeypatch.setattr(cluster_checks.TransactionAdmin, "find_hanging", deny)
    assert run("doctor", "-b", flowlog_broker.bootstrap)[1].endswith(", 1 check skipped\n")


def test_a_hanging_transaction_gets_no_advice_that_could_lose_its_records(
    doctor, flowlog_broker, monkeypatch
):
    one = SimpleNamespace(state=SimpleNamespace(partition=("orders", 2), start_offset=17))
    monkeypatch.setattr(cluster_checks.TransactionAdmin, "find_hanging", lambda *_, **__: [one])
    code, found = doctor(flowlog_broker.bootstrap)
    command = f"flowlog txn find-hanging -t orders -b {flowlog_broker.bootstrap}"
    assert (code, found["transactions"].command) == (6, command)


# The app


@pytest.mark.thorough
def test_an_app_through_its_life(doctor, ask, flowlog_broker, tmp_path):
    name, bootstrap = f"doctor-{uuid4().hex[:8]}", flowlog_broker.bootstrap

    def code_of(file, topic=name, table="counts"):
        (tmp_path / file).write_text(APP.format(name=name, topic=topic, table=table))
        return str(tmp_path / file)

    assert doctor(bootstrap, name)[1]["app"].message.startswith(f"no app {name!r} has run")
    ask("topics", "create", name)
    code, found = doctor(bootstrap, code_of("misspelt.py", topic=f"{name}s"))
    assert (code, found["workers"].status) == (0, "warning")
    assert found["topics"].hint.startswith(f"did you mean {name!r}")

    ask("produce", name, stdin="1\n0\n")
    with RunningWorker(load_app(code_of("first.py")), bootstrap, tmp_path / "state") as worker:
        worker.wait_until(lambda: worker.ask("/v1/activity")["errors"], "failed")
        code, found = doctor(bootstrap, code_of("first.py"))
    assert (code, [found[one].status for one in ("state", "workers", "lag")]) == (0, ["ok"] * 3)
    assert found["errors"].message.startswith(
        "1 record failed in invert since the living workers started, the last with ZeroDiv"
    )
    assert found["errors"].command.startswith("flowlog dlq list")
    assert found["worker-version"].message.endswith(f"runs flowlog {__version__}")

    code, found = doctor(bootstrap, code_of("renamed.py", table="totals"))
    assert (code, found["state"].status, found["workers"].status) == (6, "failed", "failed")


def reading(*, tasks=(), unready="", silent=(), **more):
    report = WorkerReport(
        app="shop", run_id="1", tasks=tasks, unready_reason=unready, silent_brokers=silent
    )
    return AppActivity("shop", (WorkerActivity("m", "h", "h:1", "ok", report=report),), **more)


@pytest.mark.parametrize(
    ("share", "places", "calls", "status"),
    [(0.3, 0, 0, "ok"), (0.95, 0, 0, "warning"), (1, 16, 2, "ok"), (1, 16, 15.5, "warning")],
)
def test_a_step_is_slow_if_it_fills_the_thread_or_its_places(share, places, calls, status):
    step = StepActivity("price", {}, 0, busy_share=share, running_calls=calls, record_s=0.04)
    graph = Graph((GraphStep("step:price", "price", "map", 0, places),))
    found = check_steps(reading(steps=(step,), graph=graph, busiest_step="price"), "shop")
    assert (found.status, "price" in found.message, "40ms" in found.message) == (status, True, True)


@pytest.mark.parametrize(("seconds", "status"), [(None, "skipped"), (5, "ok"), (600, "warning")])
def test_lag_counts_by_its_age(seconds, status):
    assert check_lag([{"topic": "a", "lag": 9, "lag_seconds": seconds}], "shop").status == status


def test_a_short_wait_in_one_topic_says_nothing_of_another():
    inputs = [
        {"topic": "a", "lag": 1, "lag_seconds": 5},
        {"topic": "b", "lag": 10**6, "lag_seconds": None},
    ]
    assert check_lag(inputs, "shop").status == "skipped"


@pytest.mark.parametrize(("share", "status"), [(None, "skipped"), (0.0, "ok")])
def test_steps_that_were_not_measured_are_not_called_idle(share, status):
    step = StepActivity("price", {}, 0, busy_share=share)
    assert check_steps(reading(steps=(step,)), "shop").status == status


@pytest.mark.parametrize(
    ("reason", "status"), [("", "ok"), ("restoring", "warning"), (STUCK, "failed")]
)
def test_a_worker_that_is_not_ready(reason, status):
    assert [one.status for one in check_workers(reading(unready=reason), "shop", True)] == [status]


def test_a_worker_that_waits_for_a_silent_broker_is_a_failure():
    [finding] = check_workers(reading(silent=("broker 2 at b:1",)), "shop", True)
    message = "the worker at h:1 waits: it gets no response from broker 2 at b:1"
    assert (finding.status, finding.message) == ("failed", message)


def test_records_that_were_deleted_unread_are_a_failure():
    rows = [{"topic": str(count), "deleted_unread": count} for count in (0, None, 300)]
    [found] = check_deleted(rows)
    assert (found.status, found.message[:11]) == ("failed", "300 records")
    assert "retention" in found.hint


def test_only_a_lasting_wait_and_a_recent_error_are_named():
    held = reading(tasks=(TaskReport("0_1", "running", waits_for="it", wait_reason="transaction"),))
    assert list(check_waits(held, reading())) == []
    assert [one.message for one in check_waits(held, held)] == ["task 0_1 waits for it"]
    old = reading(errors=(ErrorReport(0, "price", "skipped", "ValueError"),))
    assert [one.status for one in check_errors(old, "shop", now_ms=10**9)] == ["ok"]


@pytest.mark.thorough
def test_losses_and_unmatched_records_are_shown(doctor, flowlog_broker, tmp_path, monkeypatch):
    monkeypatch.setattr("flowlog.cli.diagnose.doctor.app.MEASURE_S", 0)
    name, bootstrap = f"doctor-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    app = fl.App(name, partitions=1)
    numbers = app.topic(f"{name}-in", value=int)
    numbers.window(fl.tumbling("1s", grace="0s")).count(name="per-second")

    @app.join(numbers, app.table(f"{name}-factors", value=int))
    def scaled(number: int, factor: int) -> int:
        return number * factor

    with RunningWorker(app, bootstrap, tmp_path) as worker, app.connect(bootstrap) as client:
        for timestamp in 10**12, 10**12 - 60_000:
            client.send(numbers, 1, key="k", timestamp=timestamp)
            client.caught_up()
        worker.wait_until(lambda: "unmatched" in str(worker.ask("/v1/activity")), "counted")
        worker.wait_until(lambda: worker.ask("/v1/activity")["losses"], "noticed")
        _, found = doctor(bootstrap, name)
    assert found["losses"].message.startswith("records came too late")
    assert found["left-out"].message.endswith("2 without a match in scaled")


@pytest.mark.thorough
def test_late_records_that_are_dropped_are_a_loss(doctor, flowlog_broker, tmp_path):
    name, bootstrap = f"doctor-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    app = fl.App(name, partitions=1)
    numbers = app.topic(f"{name}-in", value=int)
    numbers.count(name="counts", window=fl.tumbling("1s"))

    with RunningWorker(app, bootstrap, tmp_path) as worker, app.connect(bootstrap) as client:
        for time_ms in 10**12 + 5_000, 10**12:
            client.send(numbers, 1, key="k", timestamp=time_ms)
        worker.wait_until(lambda: worker.ask("/v1/activity")["losses"], "noticed")
        _, found = doctor(bootstrap, name)
    assert found["losses"].message.startswith("records came too late")


# Gathered views

GATHER = "shop-flowlog-views-repartition"


def views_reading(before=None, *, polling_s=0.0, topic=GATHER, **busy_s):
    """Of a worker with two gathered views, and the step `own` in another task."""
    views = tuple(GraphView(name, "", {}, is_gathered=True) for name in ("totals", "most"))
    steps = [
        GraphStep(f"step:{view.name}", view.name, "table", 1, view=view.name) for view in views
    ]
    steps.append(GraphStep("step:own", "own", "map", 0))
    steps_s = sum(busy_s.values())
    report = WorkerReport(
        app="shop",
        run_id="1",
        uptime_s=steps_s + polling_s,
        graph=Graph(tuple(steps), views=views, views_task=GraphViewsTask(1, GATHER)),
        steps=tuple(StepReport(name, {}, seconds) for name, seconds in busy_s.items()),
        topics={"orders": round(100 * steps_s)},
        tasks=(TaskReport("1_0", "running", (topic,)),),
        thread_s={"steps": steps_s, "polling": polling_s},
    )
    return summarize("shop", [WorkerActivity("m", "h", "h:1", "ok", report=report)], before)


@pytest.mark.parametrize(
    ("times", "lag", "waited_s", "status"),
    [
        ({"totals": 0.4, "most": 1.5, "own": 0.1}, 9, 30, "warning"),
        ({"totals": 0.4, "most": 1.5, "own": 0.1}, 9, 1, "ok"),
        ({"totals": 0.4, "most": 1.5, "own": 0.1}, 5_000, None, "warning"),
        ({"totals": 0.4, "most": 1.5, "own": 0.1}, 500, None, "ok"),
        ({"most": 0.5, "own": 1.5}, 9, 30, "ok"),
        ({"most": 1.4, "polling_s": 0.6}, 9, 30, "ok"),
        ({"most": 2, "topic": "orders"}, 9, 30, None),
    ],
)
def test_gathered_views_have_outgrown_their_core_if_they_fill_it_and_lag(
    times, lag, waited_s, status
):
    first, inputs = views_reading(), [{"topic": "orders", "lag": lag, "lag_seconds": waited_s}]
    found = list(gathered_views.check_views_task(views_reading(first, **times), first, inputs, "a"))
    assert [finding.status for finding in found] == [status] * bool(status)
    if status == "warning":
        assert "take 95% of the time" in found[0].message
        assert found[0].try_command == "flowlog app rebuild a --table most"


def test_a_busy_step_of_the_gathered_views_gets_no_more_workers():
    found = check_steps(views_reading(views_reading(), most=2), "shop")
    assert (found.status, "add workers" in found.hint) == ("warning", False)


def test_commit_batches_are_not_counted_as_records():
    rows = [{"topic": topic, "lag": 4, "lag_seconds": len(topic)} for topic in ("a", GATHER)]
    assert check_lag(rows, "shop", views_topic=GATHER).message == (
        "4 records unread, and 4 commit batches of rows for the gathered views; the oldest, a commit batch, has"
        " waited 30s"
    )


@pytest.mark.thorough
def test_gathered_views_are_healthy_until_they_outgrow_their_core(
    doctor, ask, flowlog_broker, tmp_path, monkeypatch
):
    monkeypatch.setattr(gathered_views, "BEHIND_S", 1.0)
    monkeypatch.setattr("flowlog.cli.diagnose.doctor.app.LAG_S", 1.0)
    name, bootstrap, work_s = f"doctor-{uuid4().hex[:8]}", flowlog_broker.bootstrap, [0.0]
    app = fl.App(name, partitions=2)
    app.table(name, value=int)
    sizes = app.view("sizes", f'select value, count(*) as n from "{name}" group by all')

    @app.stream(sizes)
    def score(row: dict) -> None:
        time.sleep(work_s[0])  # It stands for work.

    def send(count):
        with producing(bootstrap) as producer:
            for number in range(count):
                producer.produce(name, str(number), str(number))

    with RunningWorker(app, bootstrap, tmp_path / "state") as worker:
        send(10)
        worker.wait_until(lambda: len(worker.table("sizes")) == 10, "computed")
        healthy = doctor(bootstrap, name)[1]
        texts = [ask("app", "top", name, "--once"), ask("app", "describe", name)]
        work_s[0] = 0.01
        try:
            send(20_000)
            wait_until(lambda: doctor(bootstrap, name)[1]["views"].status == "warning", what="full")
            full = doctor(bootstrap, name)[1]
        finally:
            work_s[0] = 0.0
    assert [healthy[check].status for check in ("views", "lag", "steps")] == ["ok"] * 3
    assert "give sizes partitioned=True and the app version=2, and rebuild" in full["views"].hint
    assert full["views"].command.startswith("flowlog app rebuild APP --table sizes")
    assert full["lag"].hint == "the likely cause: the gathered views fill their core"
    for finding in *healthy.values(), *full.values():
        assert "flowlog-views" not in finding.message
        assert "add workers" not in (finding.hint or "")
    for text in texts:  # Only topics have such names.
        assert all(word.startswith(name) for word in text.split() if "flowlog-" in word), text
    assert "Its numbers count commit batches" in texts[0]

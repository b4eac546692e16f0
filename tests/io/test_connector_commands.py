"""Large dead letters, and the commands for connectors, on a broker."""

import json
import runpy
import subprocess
import sys
import threading

import httpx
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.cli.diagnose.doctor.connectors import diagnose_connectors
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.console.mount import serving
from flowlog.streams.control.creating import create
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.testing.broker_process import BrokerProcess
from tests.console.api import Api, login_of
from tests.io.test_operating import LOGIN, answer, with_login
from tests.io.test_repair import Database, OwnSink
from tests.waiting import stretched, wait_until

PROGRAM = """
import json
from pathlib import Path
import flowlog as fl

HERE = Path(__file__).parent

class Notes:
    info = fl.io.SourceInfo(description="notes", key=str, value=str, has_snapshot=True)

    def read(self, run):
        (HERE / "slot").touch()
        if not run.positions:
            rows = json.loads((HERE / "notes").read_text())
            yield fl.io.Chunk([fl.rec(v, key=k) for k, v in rows.items()], {"snapshot": True})

    def resources(self, run):
        return [fl.io.OutsideResource("the slot", (HERE / "slot").unlink)]

app = fl.App("cared", partitions=1, on_error=fl.dlq())
notes = app.table(app.source("notes", Notes()))
notes.to(fl.io.sql(f"sqlite:///{HERE}/target.db", table="out"), name="out")

@app.stream(app.topic("texts", value=str))
def picky(text: str) -> None:
    raise ValueError(text)
"""


@pytest.mark.thorough
def test_the_commands_need_only_the_rights_of_grant_app(tmp_path):
    port, login_port = free_ports(2)
    (file := tmp_path / "cared.py").write_text(PROGRAM)
    with BrokerProcess(tmp_path / "broker", with_login(port, login_port)):
        answer(f"127.0.0.1:{port}", "acl", "grant-app", str(file), "-u", "shop")
        check_letters_and_commands(tmp_path, ClientSettings(f"127.0.0.1:{login_port}", LOGIN))


@pytest.mark.slow
def test_the_commands_work_on_each_broker(tmp_path, each_broker):
    check_letters_and_commands(tmp_path, ClientSettings(each_broker.bootstrap))


def check_letters_and_commands(tmp_path, settings):
    """Large rows get letters, and the commands replay, resync and remove."""
    target, file, long = Database(tmp_path), tmp_path / "cared.py", "x" * 50_000
    file.write_text(PROGRAM)
    (tmp_path / "notes").write_text(json.dumps({"a": "1", "long": long, "huge": "x" * 1_300_000}))
    target.run("CREATE TABLE out (key TEXT PRIMARY KEY, value TEXT NOT NULL)")
    target.run(
        "CREATE TRIGGER picky BEFORE INSERT ON out WHEN new.key = 'long'"
        " BEGIN SELECT RAISE(ABORT, 'too long'); END"
    )
    program = runpy.run_path(str(file))
    app = program["app"]

    def flowlog(*words, code=0):
        login = [f"-X{name}={value}" for name, value in settings.properties.items()]
        command = [
            sys.executable,
            "-m",
            "flowlog",
            "-b",
            settings.bootstrap,
            *login,
            "-o",
            "json",
            *words,
        ]
        done = subprocess.run(command, capture_output=True, text=True, input="")
        assert done.returncode == code, done.stderr
        return json.loads(done.stdout)

    admin = admin_of(Cluster(settings))
    create(admin, "cared-dlq", 1, {"max.message.bytes": "10000"})
    with app.running(
        settings.bootstrap, settings=settings.properties, state_dir=str(tmp_path), http=None
    ) as client:
        client.send(app.topics["texts"], long, key="k" * 20_000)
        store = AppLetters(admin, "cared", None)
        wait_until(lambda: len(store.read()) == 3, what="three letters", deadline_s=120)
        letters = {one.step: one for one in store.read()}
        assert [one.value for one in letters.values()] == 3 * [None]
        assert "key 'huge'" in letters["notes"].error
        assert letters["picky"].origin == ("texts", 0, 0)
        assert "too large" in letters["picky"].obstacle

        auth = login_of(settings) if settings.login else None
        with (
            serving(settings, "127.0.0.1:0", mode="auto") as url,
            httpx.Client(base_url=url, auth=auth, trust_env=False, timeout=stretched(60)) as http,
        ):
            Api(http).get_when(lambda page: page["letters"], "letters", app="cared")
            Api(http).post("letters/replay", execute=True, app="cared", ids=[letters["out"].id])
        assert "it failed again" in store.outcomes([letters["out"]], 120)[0].note

        target.run("DROP TRIGGER picky")
        [outcome] = flowlog("dlq", "replay", "cared", "--step", "out", "--wait", "120", "-y")
        assert outcome["state"] == "replayed"
        client.caught_up()
        assert target.values() == ["1", long]

        (tmp_path / "notes").write_text(json.dumps({"b": "2"}))
        plan = flowlog("source", "resync", file, "notes", "-y")
        assert [row["action"] for row in plan] == ["write", "delete"]
        wait_until(lambda: target.values() == ["2"], what="the new snapshot", deadline_s=120)
        with client.changes(program["notes"], snapshot=True, timeout="120s") as changes:
            assert ("b", "2") in changes

    groups = [one.group for one in app.topology().connectors]
    wait_until(lambda: not any(map(admin.members, groups)), what="empty groups")
    assert flowlog("source", "remove", file, "notes", "-y")[0]["what"] == "the slot"
    flowlog("sink", "remove", file, "out", "-y")
    assert not (tmp_path / "slot").exists()
    assert (target.values(), list(admin.commits("cared.out-sink"))) == (["2"], [])
    assert "source notes: it was removed" in json.dumps(flowlog("doctor", file, code=6))


def findings_of(diagnose, limit_s):
    app, sink = fl.App("shop"), OwnSink()
    sink.diagnose = diagnose
    app.topic("numbers", value=int).to(sink, name="out")
    found = diagnose_connectors(MemoryAdmin(MemoryCluster()), app.topology().connectors, limit_s)
    return [(one.status, one.message, one.hint) for one in found]


def test_doctor_keeps_what_a_connector_has_found_before_an_error():
    def diagnose(run):
        yield fl.io.Diagnosis("warning", "it is slow", "wait")
        raise ConnectionError("away")

    assert findings_of(diagnose, 60) == [
        ("warning", "sink out: it is slow", "wait"),
        ("failed", "sink out: ConnectionError: away", "check a list"),
    ]


def test_doctor_does_not_wait_for_a_connector_that_hangs():
    release = threading.Event()
    found = findings_of(lambda run: release.wait() and [], 0.01)
    release.set()
    assert found == [("failed", "sink out: no answer within 0.01 s", "check a list")]

"""Commands with `--data`: on a folder that runs have left, and on one that another process has open."""

import json
import os
import shlex
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.base.logs import set_app_argument
from flowlog.cli.common.loading import load_app
from flowlog.cli.processes.session import DevSession
from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.client.groups import list_groups
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.running import data_folder, table_records
from flowlog.running.data_folder import UNFINISHED_RUN, DataFolder, FolderLock, Holder
from tests.process import Process

pytestmark = pytest.mark.e2e

APP = '''
import os
from dataclasses import dataclass
from datetime import datetime

import flowlog as fl

@dataclass
class Sale:
    at: datetime
    shop: str
    amount: int

app = fl.App("shop", on_error=fl.dlq(), partitions=2)
sales = app.source("sales", fl.io.files("in/*.csv", value=Sale, key="shop", settle="0s"), ts="at")

@app.table(sales)
def totals(total: int, sale: Sale) -> int:
    assert sale.amount != 13 or os.path.exists("mended")
    return total + sale.amount

totals.top(1, name="best")
stats = app.table(sales, agg=fl.agg(n=fl.count(), mean=fl.mean("amount")), name="stats")
stats.index("n", name="by-n")
sales.count(name="days", window=fl.tumbling("1d", retention="2d"))
sales.count(name="hops", window=fl.hopping("10d", every="1d", retention="30d"), emit="close")
sales.count(name="visits", window=fl.session("2d"))
DAY = 86_400_000
own = fl.custom_windows(lambda t: (t - t % DAY, t - t % DAY + DAY), longest="2d")
sales.count(name="shifts", window=own)
app.view("shops", "select shop, sum(amount) as total from sales group by shop")
app.view(
    "daily",
    """select shop, date_trunc('day', "at") as day, sum(amount) as total from sales group by all""",
    grace="1h",
    emit="update",
)
app.view(
    "closed",
    """select date_trunc('day', "at") as day, count(*) as n from sales group by all""",
    grace="1h",
)
totals.to(fl.io.sql("sqlite:///shop.db", table="totals"))
'''
TABLES = "totals", "stats", "days", "hops", "visits", "shifts", "shops", "daily"
DATA = "--data", "my data"


def deliver(name, *sales):
    """Each sale is a day of March, a shop and an amount."""
    lines = [f"2025-03-{day:02}T10:00:00Z,{shop},{amount}\n" for day, shop, amount in sales]
    Path("in", name).write_text("".join(["at,shop,amount\n", *lines]))


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """After two runs, of which the second has changed some rows and has expired some windows."""
    home = tmp_path_factory.mktemp("prepared")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(home)
        patch.setattr(sys, "path", sys.path[:])
        Path("in").mkdir()
        Path("folder_app.py").write_text(APP)
        app = load_app("folder_app.py")
        deliver("1.csv", (1, "north", 1), (1, "south", 2), (1, "west", 13))
        app.run_once(data_dir="my data")
        deliver("2.csv", (4, "north", 4), (5, "north", 7), (5, "south", 8))
        app.run_once(data_dir="my data")
        set_app_argument("")
    yield home
    del sys.modules["folder_app"]


@pytest.fixture
def folder(prepared, tmp_path, monkeypatch):
    """A copy without the app's code. The environment names a cluster, which nothing may use."""
    shutil.copytree(prepared, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", "not an address")
    monkeypatch.setenv("FLOWLOG_HTTP", "not an address")
    Path("folder_app.py").unlink()
    return tmp_path / "my data"


@pytest.fixture
def code(folder):
    Path("folder_app.py").write_text(APP)
    return "folder_app.py"


@pytest.fixture
def ok(run):
    """Returns the output and the notes of a command on the folder."""

    def ok(*arguments, stdin=""):
        exit_code, out, err = run(*arguments, *DATA, stdin=stdin)
        assert exit_code == 0, err
        return out, err

    return ok


def values(ok, *arguments):
    return {x["key"]: x["value"] for x in json.loads(ok("state", *arguments, "-o", "json")[0])}


def follow(run, text):
    """Run the last command that a text names, as it is printed."""
    exit_code, out, err = run(*shlex.split(text.rpartition("flowlog ")[2].splitlines()[0]))
    assert exit_code == 0, err
    return out


@contextmanager
def as_under_dev(folder, code):
    """A broker and a worker on the folder, announced as `flowlog dev` does."""
    with closing(FolderLock(DataFolder.named(folder))) as lock:
        lock.take("dev")
        with fl.Broker(data_dir=folder / "broker") as broker:
            options = {"state_dir": str(folder / "state"), "http": "127.0.0.1:0"}
            with load_app(code).running(broker.bootstrap, **options) as client:
                client.caught_up()
                lock.announce(Holder("dev", os.getpid(), broker.bootstrap))
                yield


@pytest.mark.thorough
def test_state_reads_rows_indexes_and_rankings_without_the_code(folder, ok):
    assert values(ok, "scan", "totals") == {"north": 12, "south": 10}
    assert json.loads(ok("state", "get", "shops", "west")[0])["value"]["total"] == 13
    assert values(ok, "find", "stats", "by-n", "3") == {"north": {"n": 3, "mean": 4.0}}
    assert values(ok, "top", "totals", "best", "--follow") == {"north": 12}
    assert [one["name"] for one in json.loads(ok("state", "stores", "-o", "json")[0])] == [*TABLES]


@pytest.mark.thorough
def test_a_stopped_folder_answers_as_the_worker_that_has_it_open(folder, code, ok):
    def answers():
        queries = "; ".join(f"from {name} order by all" for name in TABLES)
        scans = [ok("state", "scan", name)[0] for name in ("shifts", "daily")]
        return ok("sql", f"{queries}; describe shop.daily", "-o", "jsonl")[0].splitlines(), scans

    stopped = answers()
    assert all(stopped[1])
    with as_under_dev(folder, code):
        assert answers() == stopped


@pytest.mark.thorough
def test_sql_says_why_a_view_of_closed_windows_is_no_table(folder, run):
    exit_code, _, err = run("sql", "from closed", *DATA)
    assert (exit_code, "view shop.closed is a stream" in err) == (1, True), err


@pytest.mark.thorough
def test_topics_groups_exports_and_the_doctor(folder, ok):
    assert "sales" in ok("topics", "list")[0].split()
    assert "shop" in ok("groups", "list")[0].split()
    ok("produce", "sales", stdin="more")
    assert len(ok("consume", "sales")[0].splitlines()) == 7
    assert "north,north,12," in ok("export", "--table", "shops", "--format", "csv")[0]
    assert "0 workers" in ok("app", "describe", "shop")[0]
    assert "shop" in ok("app", "top")[0]
    assert "nothing runs on my data" in ok("doctor", "shop")[0]


@pytest.mark.thorough
def test_the_next_run_carries_out_a_replay_an_erasure_and_a_resync(code, ok, run):
    Path("mended").touch()
    hint = "flowlog run folder_app.py --data 'my data'"
    assert hint in ok("dlq", "replay", code, "--yes")[1]
    follow(run, hint)
    assert values(ok, "scan", "totals") == {"north": 12, "south": 10, "west": 13}
    assert hint in ok("sink", "resync", code, "totals-sql", "--yes")[1]
    follow(run, ok("app", "forget", code, "--key", "south", "--yes")[1])
    assert values(ok, "scan", "totals") == {"north": 12, "west": 13}
    assert values(ok, "scan", "stats").keys() == {"north", "west"}
    with closing(sqlite3.connect("shop.db")) as database:
        assert sorted(database.execute("select value from totals")) == [(12,), (13,)]


@pytest.mark.thorough
def test_tables_that_lack_commits_are_refused_until_the_hinted_run(code, ok, run):
    assert "flowlog run" in ok("app", "repartition", code, "4", "--yes")[1]
    exit_code, out, err = run("state", "scan", "stats", *DATA)
    assert (exit_code, out, "not up to date" in err) == (1, "", True)
    follow(run, err)
    assert values(ok, "scan", "stats").keys() == {"north", "south", "west"}


@pytest.mark.thorough
def test_deleted_stores_are_an_error_and_an_unfinished_run_is_a_warning(folder, ok, run):
    shutil.rmtree(folder / "state")
    exit_code, out, err = run("state", "scan", "totals", *DATA)
    assert (exit_code, out, "try: flowlog run folder_app.py --data 'my data'" in err) == (
        1,
        "",
        True,
    )
    (folder / UNFINISHED_RUN).touch()
    assert "the last run did not finish" in ok("state", "scan", "totals")[1]
    assert not (folder / "state").exists()


@pytest.mark.thorough
def test_a_rebuild_says_that_a_run_recomputes_and_a_reset_deletes_the_folders_state(
    folder, code, ok, run
):
    exit_code, _, err = run("app", "rebuild", code, *DATA)
    assert (exit_code, "try: flowlog run folder_app.py --data 'my data'" in err) == (1, True)
    ok("app", "reset", code, "--yes")
    assert not (folder / "state" / "shop").exists()


@pytest.mark.thorough
def test_a_run_makes_only_the_rows_that_it_has_changed(code, ok, monkeypatch):
    made, stored_row = [], table_records.stored_row

    def counting(node, at, *arguments, **options):
        made.append((node.name, at))
        return stored_row(node, at, *arguments, **options)

    monkeypatch.setattr(table_records, "stored_row", counting)
    deliver("3.csv", (5, "south", 2))
    ok("run", code)
    assert [at for name, at in made if name == "stats"] == [b"south"]
    assert values(ok, "scan", "stats")["south"] == {"n": 3, "mean": 4.0}


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ("topics list --data gone", "gone does not exist"),
        ("topics list --data .", ". is not a data folder"),
        ("topics list --data ''", "name is empty"),
        ("topics list --data . -b localhost", "either a data folder or a cluster"),
        ("--data . worker app.py", "takes no --data"),
        ("state scan totals --data . --http localhost:1", "leave out --http"),
    ],
)
def test_a_wrong_folder_is_refused_and_not_created(run, tmp_path, monkeypatch, arguments, problem):
    monkeypatch.chdir(tmp_path)
    exit_code, _, err = run(*shlex.split(arguments))
    assert (exit_code, problem in err, list(tmp_path.iterdir())) == (2, True, []), err


def test_a_run_waits_for_a_command_and_is_refused_beside_another_run(tmp_path):
    first, second, third = (FolderLock(DataFolder.named(tmp_path)) for _ in range(3))
    first.take("command")
    with closing(second), closing(third):
        assert second.take("run", note=lambda text: first.close()) is None
        with pytest.raises(ConfigError, match="in use by another process"):
            third.take("dev")


def test_hints_name_the_folder_and_no_temporary_broker(tmp_path):
    with data_folder.open_for_run(tmp_path / "kept") as opened:
        assert opened.settings.option == f" --data {tmp_path / 'kept'}"
    with data_folder.open_for_run(None) as opened:
        assert opened.settings.option == ""


@pytest.mark.thorough
def test_commands_reach_flowlog_dev_and_read_its_folder_afterwards(code, ok):
    deliver("3.csv", (5, "east", 2))
    command = [sys.executable, "-m", "flowlog", "dev", code, *DATA, "--port", "0", "--no-reload"]
    env = {name: value for name, value in os.environ.items() if not name.startswith("FLOWLOG_")}
    with Process([*command, "--http", "127.0.0.1:0"], Path("dev.log"), env=env) as dev:
        dev.wait_until(lambda: "serving queries" in dev.log, "serving")
        dev.wait_until(lambda: "east" in values(ok, "scan", "stats", "--wait", "60s"), "counted")
        dev.send_signal(signal.SIGINT)
    assert values(ok, "scan", "stats")["east"] == {"n": 1, "mean": 2.0}


KILLED_RUN = """
import os
import flowlog as fl

app = fl.App("shop", partitions=1)
lines = app.source("lines", fl.io.files("in.txt", format="lines"))

@app.stream(lines, to="out")
def die(line: str) -> str:
    return os._exit(9)

app.run_once(data_dir="data")
"""


@pytest.mark.thorough
def test_a_run_has_long_sessions_and_nobody_waits_for_them_after_a_kill(tmp_path, monkeypatch):
    def check(bootstrap):
        cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        settings = {x.name: x.value for x in describe_settings(cluster, ResourceKind.GROUP, "shop")}
        assert settings["consumer.session.timeout.ms"] == "60000"
        assert {one.state for one in list_groups(cluster)} == {"empty"}

    monkeypatch.chdir(tmp_path)
    Path("in.txt").write_text("a\n")
    Path("app.py").write_text(KILLED_RUN)
    assert subprocess.run([sys.executable, "app.py"], check=False).returncode == 9
    with data_folder.open_for_run(shutil.copytree("data", "run")) as opened:
        check(opened.holder.bootstrap)
    with data_folder.open_for_command(shutil.copytree("data", "command"), pytest.fail) as opened:
        check(opened.holder.bootstrap)
    with DevSession(port=0, data_dir=Path("data")) as session:
        check(session.bootstrap)

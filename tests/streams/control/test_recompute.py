"""What `flowlog dev` decides about an edit, and what its recompute leaves, on a cluster in memory."""

from __future__ import annotations

import importlib
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flowlog.cli.getting_started import dev_worker
from flowlog.config.sections import WorkerSettings
from flowlog.errors import FlowlogError
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.running.data_run import Consent
from flowlog.running.staged_outputs import StagedOutputs
from flowlog.running.trial import Trial
from flowlog.streams.connectors.protocols import SinkBatch, SinkRow
from flowlog.streams.control.commands.recompute.code_record import RecordFile
from flowlog.streams.control.commands.recompute.recompute import Recompute
from flowlog.streams.control.commands.recompute.rereading import reread
from flowlog.streams.control.resources.connector_runs import outside_run
from flowlog.streams.errors import ProcessingError
from flowlog.streams.testing import TestDriver
from flowlog.streams.topology.identity.step_digests import StepDigests

SHOP = """
import functools
from dataclasses import dataclass

import flowlog as fl
import rates

app = fl.App("shop")
orders = app.topic("orders", value=int)


@app.table(orders)
def spent(total: int, cents: int) -> int:
    return total + cents


spent.to("totals")
"""
RATES = """
from dataclasses import dataclass


@dataclass
class Tax:
    percent: int = 10

    def on(self, cents):
        return cents * self.percent // 100


TAX = Tax(20)
LOW, HIGH, UNUSED = 1, 2, 3
BY_NAME = {"a": [1]}
"""
BANK = """
from dataclasses import dataclass

import flowlog as fl

app = fl.App("bank")


@dataclass(frozen=True)
class Deposit:
    amount: int


@dataclass(frozen=True)
class Deposited:
    amount: int


accounts = app.aggregate("accounts", state=int)


@accounts.command
def deposit(balance: int, command: Deposit) -> Deposited:
    return Deposited(command.amount)


@accounts.event
def deposited(balance: int, event: Deposited) -> int:
    return balance + event.amount


@app.stream(accounts.events, to="receipts")
def receipt(event: Deposited) -> str:
    return "thanks"
"""
DOUBLED = SHOP.replace("total + cents", "total + 2 * cents")
TO_SQL = 'spent.to(fl.io.sql("sqlite:///shop.db", table="spent"))\n'


class Dev:
    """Takes the steps of `cli/getting_started/dev_worker.py`. `risks` are those of the last question."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.risks = folder, ""
        self.driver: TestDriver | None = None

    def load(self, code: str, rates: str = RATES):
        for name, text in ("rates", rates), ("edited_shop", code):
            (self.folder / f"{name}.py").write_text(text)
            sys.modules.pop(name, None)
        importlib.invalidate_caches()
        return importlib.import_module("edited_shop")

    def start(self, code: str, *, sends: bool = True) -> None:
        self.module = self.load(code)
        self.driver = self.module.app.test().__enter__()
        self.worker = self.driver._worker
        self.admin = self.worker.admin
        assert self.save(code) == "restart"
        for key, cents in (("ada", 1), ("bob", 10), ("ada", 100)) if sends else ():
            self.driver.send("orders", cents, key=key)

    def save(self, code: str, *, agrees: bool = False, is_save: bool = True) -> str:
        def ask(_reason: str, risks: list[str]) -> bool:
            self.risks = "; ".join(risks)
            return agrees

        module, self.risks = self.load(code), ""
        recompute = Recompute(self.admin, module.app.topology(), record_dir=self.folder)
        self.decision = decision = recompute.decide(ask, is_save=is_save)
        if decision.action == "recompute":
            self.trial = Trial(module.app, self.admin, decision.plan.inputs, {})
            self.trial.run()
        self.worker.crash()
        recompute.apply(decision)
        if decision.action == "recompute":
            self.worker._stores.clear()
        if decision.action == "recompute" or recompute.edit.change.can_start:
            self.module = module
            self.worker.deploy(module.app.topology().for_tests())
            self.driver._continue_with(module.app, self.worker)
        self.replace_targets()
        return decision.action

    def replace_targets(self) -> None:
        """Publish staged outputs without rows, as a test's worker runs no sinks."""
        file = RecordFile(self.folder, self.module.app.name)
        record = file.read()
        sinks = [
            sink for sink in self.module.app.topology().connectors if sink.name in record.replacing
        ]
        confirm = Consent(yes=bool(self.risks)).confirm_replacing
        with closing(StagedOutputs(self.admin, sinks, confirm, is_whole=False)) as staged_outputs:
            staged_outputs.begin(dict.fromkeys(record.replacing, record.sink_ids))
            staged_outputs.publish()
        file.update(replacing={})

    def rows(self, table: str = "spent") -> dict:
        return dict(self.driver.table(getattr(self.module, table)).items())

    def values(self, topic: str) -> list[bytes]:
        return [one.value() for one in self.worker.cluster.read(topic)]

    def expire_first_order(self) -> None:
        self.worker.logs("orders")[0].start_offset = 1

    def write_to_sink(self) -> None:
        """A test's worker runs no sinks."""
        [sink] = self.module.app.topology().connectors
        with sink.sink.open(outside_run(self.admin, sink)[1]) as writer:
            writer.write(SinkBatch(0, [SinkRow("ada", 1, 0, 0, ())], None, 1))


@pytest.fixture
def dev(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Dev]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    made = Dev(tmp_path)
    yield made
    if made.driver is not None:
        made.driver.__exit__()
    for name in "rates", "edited_shop":
        sys.modules.pop(name, None)


def sql(statement: str) -> list[tuple]:
    with closing(sqlite3.connect("shop.db")) as database, database:
        return database.execute(statement).fetchall()


# What counts as an edit


@pytest.mark.parametrize(
    ("use", "old", "new", "differs"),
    [
        ("rates.LOW - rates.HIGH", "= 1, 2, 3", "= 2, 1, 3", True),
        ("rates.LOW", "= 1, 2, 3", "= 1, 2, 4", False),
        ("rates.TAX.on(cents)", "Tax(20)", "Tax(21)", True),
        ("rates.TAX.on(cents)", "// 100", "// 99", True),
        ("rates.Tax().on(cents)", "= 10\n", "= 11\n", True),
        ("rates.BY_NAME['a'][0]", "[1]", "[2]", True),
        ("cached(cents)", "Tax(20)", "Tax(21)", True),
        ("late()", "= 1, 2, 3", "= 5, 2, 3", True),
        ("late() + cached(cents)", "TAX =", "# The usual one.\nTAX =", False),
    ],
)
def test_a_step_differs_if_something_that_it_reads_does(dev: Dev, use, old, new, differs) -> None:
    helpers = "cached = functools.cache(lambda cents: rates.TAX.on(cents))\n"
    helpers += "def late():\n    from rates import LOW\n    return LOW\n"
    code = SHOP.replace("total + cents", f"total + {use}") + helpers
    before = StepDigests(dev.load(code).app.topology()).parts
    after = StepDigests(dev.load(code, RATES.replace(old, new)).app.topology()).parts
    assert [name for name in before if before[name] != after[name]] == ["step spent"] * differs


def test_a_comment_recomputes_nothing(dev: Dev) -> None:
    dev.start(SHOP)
    topic_ids = dict(dev.worker.cluster.topic_ids)
    assert dev.save("# The shop.\n\n" + SHOP) == "restart"
    assert dev.worker.cluster.topic_ids == topic_ids


# What a recompute leaves


def test_a_corrected_fold_is_recomputed_unasked_and_its_topic_has_each_result_once(
    dev: Dev,
) -> None:
    dev.start(SHOP)
    assert (dev.save(DOUBLED), dev.risks) == ("recompute", "")
    assert dev.decision.reason == "spent has changed"
    assert dev.rows() == {"ada": 202, "bob": 20}
    assert sorted(dev.values("totals")) == [b"20", b"202"]
    assert dev.save(DOUBLED) == "restart"


def test_code_that_fails_on_a_record_changes_nothing(dev: Dev) -> None:
    dev.start(SHOP)
    with pytest.raises(ProcessingError, match="ZeroDivisionError"):
        dev.save(SHOP.replace("total + cents", "total + 1 // (cents - 100)"))
    assert dev.rows() == {"ada": 101, "bob": 10}
    assert dev.save(SHOP) == "restart"


@pytest.mark.parametrize("policy", ["fl.dlq()", '"skip"'])
def test_on_error_hides_no_step_that_fails_on_every_record(dev: Dev, policy: str) -> None:
    code = SHOP.replace('"shop"', f'"shop", on_error={policy}')
    dev.start(code)
    with pytest.raises(FlowlogError, match="shop/spent fails on every record: AttributeError"):
        dev.save(code.replace("total + cents", "total + cents.typo"))
    assert dev.rows() == {"ada": 101, "bob": 10}
    assert dev.save(code.replace("total + cents", "total + 1 // (cents - 100)")) == "recompute"
    assert dev.trial.failed_count == 1


def test_unmatched_records_hide_no_join_that_fails_on_every_pair(dev: Dev) -> None:
    code = SHOP.replace('"shop"', '"shop", on_error="skip"')
    code += """
@app.join(orders, app.table(app.topic("rates", value=int)))
def taxed(cents: int, rate: int) -> int:
    return cents * rate
"""
    dev.start(code, sends=False)
    dev.driver.send("rates", 2, key="ada")
    for key in "ada", "bob":
        dev.driver.send("orders", 1, key=key)
    with pytest.raises(FlowlogError, match="shop/taxed fails on every record"):
        dev.save(code.replace("* rate", "* rate.typo"))


def test_dead_letters_of_records_that_are_read_again_are_dropped(dev: Dev) -> None:
    code = SHOP.replace('"shop"', '"shop", on_error=fl.dlq()')
    dev.start(code.replace("total + cents", "total + cents + 0 // (cents - 10)"))
    assert len(dev.driver.dead_letters()) == 1
    assert dev.save(code) == "recompute"
    assert (dev.driver.dead_letters(), dev.rows()) == ([], {"ada": 101, "bob": 10})


def test_a_migration_is_run_instead(dev: Dev) -> None:
    dev.start(SHOP)
    code = SHOP.replace("total: int, cents: int) -> int", "total: str, cents: int) -> str")
    code = code.replace("total + cents", "total + str(cents)")
    assert (
        dev.save(code + "@spent.migrate\ndef _(old: int) -> str:\n    return f'{old}!'")
        == "restart"
    )
    assert dev.rows() == {"ada": "101!", "bob": "10!"}


def test_data_without_a_record_is_judged_by_the_plan(dev: Dev) -> None:
    dev.start(SHOP)
    (dev.folder / "shop.json").unlink()
    assert (dev.save(DOUBLED), dev.risks) == ("recompute", "")
    assert (dev.save(SHOP), dev.risks) == ("recompute", "")


@pytest.mark.thorough
@pytest.mark.parametrize("deleted_count", range(4))
def test_an_interrupted_recompute_goes_on_without_a_second_question(
    dev: Dev, deleted_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    dev.start(SHOP)
    dev.expire_first_order()
    delete, left = dev.admin.delete_topic, iter(range(deleted_count))

    def delete_or_stop(name: str) -> None:
        if next(left, None) is None:
            raise KeyboardInterrupt
        delete(name)

    with monkeypatch.context() as patch:
        patch.setattr(dev.admin, "delete_topic", delete_or_stop)
        with pytest.raises(KeyboardInterrupt):
            dev.save(DOUBLED, agrees=True)
    with pytest.raises(FlowlogError, match="reset"):
        dev.worker.start()
    assert (dev.save(DOUBLED), dev.risks) == ("recompute", "")
    assert dev.rows() == {"ada": 200, "bob": 20}
    assert sorted(dev.values("totals")) == [b"20", b"200"]


# What it asks


def test_expired_input_needs_a_yes_and_a_no_is_remembered_until_the_next_edit(dev: Dev) -> None:
    dev.start(SHOP)
    dev.expire_first_order()
    assert dev.save(DOUBLED) == "keep"
    assert dev.risks == "lack input: up to 1 record of orders expired or got deleted"
    assert dev.rows() == {"ada": 101, "bob": 10}
    assert (dev.save(DOUBLED + "# A comment.\n"), dev.risks) == ("keep", "")
    assert dev.save(DOUBLED, is_save=False) == "keep"
    assert dev.risks
    assert dev.save(SHOP, agrees=True) == "recompute", "the other code may have run meanwhile"
    assert dev.rows() == {"ada": 100, "bob": 10}


def test_code_is_tried_also_if_the_state_is_kept(dev: Dev, monkeypatch) -> None:
    def save(code: str) -> list[str]:
        requests: list[str] = []
        link = SimpleNamespace(role="save", record_dir=dev.folder)
        link.request = lambda kind, text="": requests.append(kind) or "nobody"
        monkeypatch.setattr(sys, "addaudithook", lambda hook: None)
        monkeypatch.setattr(dev_worker, "load_app_with_login", lambda _: dev.load(code).app)
        with suppress(ProcessingError):
            assert dev_worker.prepare_worker(link, "shop.py", WorkerSettings()) is None
        return requests

    dev.start(SHOP)
    dev.expire_first_order()
    monkeypatch.setattr(dev_worker, "options", Mock())
    monkeypatch.setattr(dev_worker, "progress", lambda *_: nullcontext())
    monkeypatch.setattr(dev_worker, "admin_of", lambda _: dev.admin)
    assert save(SHOP.replace("total + cents", "total + cents.typo")) == [
        "ask",
        "say",
        "trial",
        "watch",
    ]
    assert save(DOUBLED) == ["ask", "say", "trial", "stop", "start"]


def test_expired_input_of_a_step_without_state_needs_a_yes_too(dev: Dev) -> None:
    code = SHOP.partition("@app.table")[0] + 'orders.filter(lambda n: n > 0).to("large")\n'
    dev.start(code)
    dev.expire_first_order()
    assert dev.save(code.replace("> 0", "> 5")) == "keep"
    assert "1 record of orders expired" in dev.risks
    assert len(dev.values("large")) == 3


@pytest.mark.thorough
@pytest.mark.parametrize("writer", ["", "other-app"])
@pytest.mark.parametrize("topic", ["totals", "loop"])
def test_an_output_needs_a_yes_once_another_program_has_written_to_it(
    dev: Dev, topic: str, writer: str
) -> None:
    loop = 'loop = app.topic("loop", value=int)\norders.to(loop)\nloop.to("end")\n'
    dev.start(SHOP + loop)
    assert (dev.save(DOUBLED + loop), dev.risks) == ("recompute", "")
    dev.worker.cluster.write(topic, (b"eve", b"7", 0, None, None), writer=writer)
    assert dev.save(SHOP + loop) == "keep"
    assert dev.risks.startswith(f"delete topic {topic}, which has records that another program")
    assert b"7" in dev.values(topic)
    assert dev.save(SHOP + loop, agrees=True, is_save=False) == "recompute"
    assert b"7" not in dev.values(topic)
    assert (dev.save(DOUBLED + loop), dev.risks) == ("recompute", "")


def test_a_source_whose_files_are_gone_is_reread_without_a_wait(dev: Dev) -> None:
    dev.start(SHOP + 'app.source("lines", fl.io.files("*.csv", value=dict))\n')
    [source] = dev.module.app.topology().connectors
    dev.worker.cluster.create_topic(source.positions_topic, 1)
    dev.admin.append(source.positions_topic, [(b"first.csv", b"{}", 0, None, None)])
    before_s = dev.admin.clock.monotonic_s()
    assert reread(dev.admin, source).gone == ["first.csv"]
    assert dev.admin.clock.monotonic_s() < before_s + 0.5, "this clock counts only the pauses"


def test_an_edit_that_leaves_the_rows_right_needs_no_question(dev: Dev) -> None:
    dev.start(SHOP + "@app.table(orders)\ndef seen(n: int, _: int) -> int:\n    return n + 1\n")
    dev.expire_first_order()
    assert (dev.save(SHOP), dev.risks) == ("restart", "")


@pytest.mark.parametrize(
    ("code", "risk"),
    [
        (
            SHOP.replace("value=int", 'value=int, config={"cleanup.policy": "compact"}'),
            "lack input: orders is compacted",
        ),
        (
            SHOP.replace("table(orders", 'table(orders, window=fl.tumbling("1h"), idle_close="1m"'),
            "lose the results of spent that depend on the wall clock",
        ),
        (
            SHOP + '@app.stream(spent, to="sent")\nasync def mail(n: int) -> int:\n    return n\n',
            "make the calls of mail again",
        ),
        (
            SHOP + 'spent.to(fl.io.http("http://127.0.0.1:1/hook"))\n',
            "write all results to POST http://127.0.0.1:1 again",
        ),
        (
            SHOP + "@app.stream(orders)\ndef route(n: int, ctx: fl.Ctx) -> None:\n"
            "    if n < 0:\n        ctx.send(str(n), n)\n",
            "write results to the topics that a step chooses as it runs a second time",
        ),
    ],
)
def test_it_asks_before_it_loses_or_repeats_something(dev: Dev, code: str, risk: str) -> None:
    dev.start(code)
    topic_ids = dict(dev.worker.cluster.topic_ids)
    assert dev.save(code.replace("total + cents", "total + 2 * cents")) == "keep"
    assert risk in dev.risks
    assert dev.worker.cluster.topic_ids == topic_ids


def test_an_aggregate_is_recomputed_from_its_events_and_keeps_what_they_have_caused(
    dev: Dev,
) -> None:
    dev.start(BANK, sends=False)
    dev.driver.execute(dev.module.accounts, "ada", dev.module.Deposit(5))
    assert (dev.save(BANK.replace("balance + ", "balance + 2 * ")), dev.risks) == ("recompute", "")
    assert dev.driver.state(dev.module.accounts, "ada") == 10
    assert dev.values("receipts") == [b"thanks"]


def test_events_that_the_code_cannot_read_are_deleted_only_after_a_yes(dev: Dev) -> None:
    dev.start(BANK, sends=False)
    dev.driver.execute(dev.module.accounts, "ada", dev.module.Deposit(5))
    code = BANK.replace("class Deposited:\n    amount", "class Deposited:\n    cents")
    code = code.replace("event.amount", "event.cents")
    assert dev.save(code) == "keep"
    assert "delete all events of accounts" in dev.risks
    assert len(dev.values("bank-accounts-events")) == 1
    assert dev.save(code, agrees=True) == "recompute"
    assert dev.values("bank-accounts-events") == []


# Targets of sinks


def test_a_local_table_is_replaced_unasked_and_altered_if_its_columns_do_not_fit(
    dev: Dev,
) -> None:
    dev.start(SHOP + TO_SQL)
    dev.write_to_sink()
    sql("create index mine on spent (value)")
    assert (dev.save(DOUBLED + TO_SQL), dev.risks) == ("recompute", "")
    assert sql("select * from spent indexed by mine") == []
    assert sql("select * from flowlog_offsets where partition >= 0") == []
    assert dev.save(SHOP.replace("int, cents: int) -> int", "float, cents: int) -> float") + TO_SQL)
    assert sql("select type from pragma_table_info('spent')") == [("TEXT",), ("REAL",)]
    assert sql("select * from spent indexed by mine") == []


def test_rows_that_were_there_before_the_app_need_a_yes(dev: Dev) -> None:
    sql("create table spent (key text primary key, value integer)")
    sql("insert into spent values ('mine', 1)")
    dev.start(SHOP + TO_SQL)
    dev.write_to_sink()
    assert dev.save(DOUBLED + TO_SQL) == "keep"
    assert "delete 1 row of spent in sqlite:///shop.db that flowlog has not written" in dev.risks
    sql("update flowlog_offsets set next_offset = 0 where partition = -1")  # As 0.5.0's workers do.
    assert dev.save(DOUBLED + TO_SQL, is_save=False) == "keep"
    assert "delete the rows of spent in sqlite:///shop.db, of which some" in dev.risks
    assert len(sql("select * from spent")) == 2


def test_a_table_that_another_app_writes_is_never_emptied(dev: Dev) -> None:
    dev.start(SHOP + TO_SQL)
    dev.write_to_sink()
    sql("insert into flowlog_offsets values ('other/sink/id', 'spent', 0, 1)")
    assert dev.save(DOUBLED + TO_SQL, agrees=True) == "recompute"
    assert dev.risks == "write all results to spent in sqlite:///shop.db again"
    assert len(sql("select * from spent")) == 1


def test_rows_on_another_machine_need_a_yes(dev: Dev, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DatabaseUrl, "is_local", False)
    dev.start(SHOP + TO_SQL)
    dev.write_to_sink()
    assert dev.save(DOUBLED + TO_SQL) == "keep"
    assert dev.risks == "delete the rows of spent in sqlite:///shop.db, which is on another machine"
    assert len(sql("select * from spent")) == 1


@pytest.mark.parametrize(
    ("url", "variable", "is_local"),
    [
        ("sqlite:///shop.db", "db.example", True),
        ("postgresql://ada@localhost:5432/shop", "db.example", True),
        ("mysql://ada@[::1]:3306/shop", "", True),
        ("postgresql:///shop?host=/run/postgresql", "", True),
        ("postgresql://ada@db.example/shop", "", False),
        ("postgresql://127.0.0.1,db.example/shop", "", False),
        ("postgresql://localhost/shop?hostaddr=192.0.2.1", "", False),
        ("postgresql:///shop", "db.example", False),
    ],
)
def test_a_database_is_local_only_if_all_of_its_hosts_are(
    url, variable, is_local, monkeypatch
) -> None:
    monkeypatch.setenv("PGHOST", variable)
    assert DatabaseUrl(url).is_local == is_local


def test_the_parquet_files_of_the_earlier_code_go_and_others_stay(dev: Dev) -> None:
    to_files = 'spent.to(fl.io.parquet("out"))\n'
    dev.start(SHOP + to_files)
    dev.write_to_sink()
    Path("out/mine.parquet").touch()
    assert len(list(Path("out").glob("*.parquet"))) == 2
    renamed = (
        (SHOP + to_files)
        .replace("spent", "paid")
        .replace("int, cents: int) -> int", "float, cents: int) -> float")
    )
    assert (dev.save(renamed), dev.risks) == ("recompute", "")
    assert [one.name for one in Path("out").glob("*.parquet")] == ["mine.parquet"]
    assert "keeps rows from elsewhere" in dev.decision.plan.notes[0]
    dev.write_to_sink()


def test_a_higher_version_starts_afresh(dev: Dev) -> None:
    dev.start(SHOP)
    assert dev.save(DOUBLED.replace('"shop"', '"shop", version=2')) == "recompute"
    assert dev.rows() == {"ada": 202, "bob": 20}
    assert sorted(dev.values("totals")) == [b"20", b"202"]
    assert "shop-spent-changelog" not in dev.worker.cluster.topics


def test_a_sorter_with_another_grace_is_recomputed(dev: Dev) -> None:
    code = SHOP + 'orders.in_order(grace="1h", name="ordered").to("sorted")\n'
    dev.start(code)
    dev.driver.send("orders", 5, key="ada", timestamp=dev.driver.now_ms + 60_000)
    assert dev.values("sorted") == []
    assert (dev.save(code.replace('"1h"', '"1s"')), dev.risks) == ("recompute", "")
    assert sorted(dev.values("sorted")) == [b"1", b"10", b"100"]


@pytest.mark.parametrize(
    ("query", "sink", "reason"),
    [
        ("select max(value) as n from spent group by value % 2", "", "big is gone"),
        (
            "select value from orders where value > 5 union all select 1 from orders",
            "",
            "big is gone",
        ),
        (
            "select count(*) as n from orders",
            '.to(fl.io.csv("big.csv"), name="report")',
            "big and sink report are gone",
        ),
    ],
)
def test_a_removed_view_is_named_without_its_parts(
    dev: Dev, query: str, sink: str, reason: str
) -> None:
    dev.start(f'{SHOP}app.view("big", "{query}"){sink}', sends=False)
    dev.save(SHOP)
    assert dev.decision.reason == reason


def test_the_summary_names_a_view_without_its_parts(dev: Dev) -> None:
    view = 'app.view("big", "select 2 * sum(value) as n from orders group by value % 2")'
    topology, plan = dev.load(SHOP + view).app.topology(), Mock(outputs=(), cleared=())
    assert "recomputed spent and big from" in dev_worker.summary(topology, "", plan, 0, 0)

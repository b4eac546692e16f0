"""After `flowlog run --data`, the results are those of today's code on today's files."""

import os
import shlex
import sys
from pathlib import Path

import pytest

from flowlog.cli.main import main
from tests.e2e import file_story
from tests.e2e.test_run import deliver, sql

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

SALES = """
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import datetime

import flowlog as fl

@dataclass
class Sale:
    at: datetime
    shop: str
    amount: int

def table(name):
    return fl.io.sql("sqlite:///shop.db", table=name)

app = fl.App("shop")
sales = app.source("sales", fl.io.files("in/*", value=Sale, key="shop", settle="0s"), ts="at")
"""
DAYS = """
agg = fl.agg(n=fl.sum("amount"))
days = app.table(
    sales, name="days", by=lambda x: x.shop, window=fl.tumbling("1d"), emit="close", agg=agg
)
days.to(table("days"))
"""
TOTAL = """
@app.table(sales)
def total(before: int, sale: Sale) -> int:
    return before + sale.amount

total.to(table("total"))
"""
MAIL = """
@app.stream(sales)
async def mail(sale: Sale) -> None:
    with open("mails", "a") as file:
        file.write(f"{sale.amount}\\n")
"""
LOOKUP = """
shops = app.source("shops", fl.io.files("shops.csv", value=dict, key="shop", settle="0s"))

@app.join(sales, app.table(shops))
def cities(sale: Sale, shop: dict) -> str:
    return shop["city"]

cities.to(table("cities"))
"""


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Runs a command on the given code. Returns its exit code, and all that it has printed."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLOWLOG_BOOTSTRAP", raising=False)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "in").mkdir()

    def run(code, command="flowlog run shop_app.py --data data", *, exits=0):
        Path("shop_app.py").write_text(SALES + code)
        try:
            exit_code = main(shlex.split(command)[1:])
        finally:
            sys.modules.pop("shop_app", None)
        output = "".join(capsys.readouterr())
        assert exit_code == exits, output
        return " ".join(output.split()) if exits in (0, 7) else output

    return run


def tried(output):
    return next(line for line in output.splitlines() if line.startswith("try: "))[5:]


def days():
    return sql("select n from days order by window_start")


def mails():
    return [int(one) for one in Path("mails").read_text().split()]


def test_an_edit_recomputes_what_it_reaches_and_leaves_other_sinks_and_calls_alone(run):
    deliver("1.csv", (2, 100), (1, 10))
    assert "Recomputed" not in run(DAYS + TOTAL + MAIL)
    sql("update days set n = -n")
    sql("insert into days (key, window_start, window_end, n) values ('mine', '1999', '1999', 7)")
    deliver("2.csv", (3, 1))
    output = run(DAYS + TOTAL.replace("+ sale", "+ 10 * sale") + MAIL)
    assert "Recomputed the results, because total has changed." in output
    assert "warning: shop has no offsets" not in output
    assert (sql("select value from total"), days()) == ([1_110], [7, -10, 100])
    assert mails() == [100, 10, 1]


def test_a_corrected_file_and_a_late_file_count_and_a_new_one_costs_only_its_rows(run):
    deliver("day1.csv", (1, 20), (1, 10))
    deliver("day5.csv", (5, 1))
    run(DAYS)
    deliver("day1.csv", (1, 10))
    assert "because in/day1.csv was corrected." in run(DAYS)
    assert days() == [10]
    deliver("day2.csv", (2, 4))
    output = run(DAYS)
    assert "because rows came late for days." in output
    assert ("dropped" not in output, days()) == (True, [10, 4])
    os.rename("in/day1.csv", "moved.csv")
    deliver("day6.csv", (6, 2), (5, 2))
    output = run(DAYS)
    assert "read sales 2 written days-sql 1 " in output
    assert ("Recomputed" not in output, days()) == (True, [10, 4, 3])


def test_a_late_row_leaves_the_sinks_of_steps_for_which_it_is_in_time(run):
    code = DAYS + DAYS.replace("days", "years").replace('"1d"', '"365d"').replace(
        ' emit="close",', ""
    )
    deliver("a.csv", (1, 1), (5, 1))
    run(code)
    deliver("b.csv", (1, 10))
    output = run(code)
    assert ("run in days" in output, "run in years" in output) == (True, False)
    assert (days(), sql("select n from years")) == ([11], [12])


def test_later_runs_name_the_dead_letters_that_are_still_open(run):
    code = TOTAL.replace("(sales)", "(sales, on_error=fl.dlq())").replace("+ sale", "+ 6 // sale")
    deliver("a.csv", (1, 0), (1, 2))
    run(code, exits=7)
    command = run(code).partition("1 dead letter from earlier runs; ")[2].partition(" shows")[0]
    assert "ZeroDivisionError" in run(code, command)


def test_a_file_that_sorts_earlier_is_read_in_its_place_if_order_matters(run):
    last = TOTAL.replace("before + sale", "sale")
    for number in 9, 12:
        deliver(f"day{number}.csv", (number, number))
    run(last)
    deliver("day10.csv", (10, 10))
    assert "in/day10.csv came after files that sort later" in run(last)
    assert sql("select value from total") == [12]


def test_a_payment_that_comes_in_a_later_run_finds_its_order(run):
    code = """
paid = app.source("paid", fl.io.files("paid/*", value=Sale, key="shop", settle="0s"), ts="at")

@app.join(sales, paid, how="left", within="2d")
def states(sale: Sale, payment: Sale | None) -> str:
    return f"{sale.amount} {'paid' if payment else 'open'}"

states.to(table("states"))
"""
    os.mkdir("paid")
    deliver("a.csv", (1, 1), (4, 4))
    run(code)
    assert sql("select value from states") == ["1 open"]
    Path("paid/a.csv").write_text("at,shop,amount\n2025-03-02T11:00:00Z,north,1\n")
    run(code)
    assert sorted(sql("select value from states")) == ["1 paid", "4 paid"]


def test_a_recompute_that_would_lose_rows_changes_nothing_until_its_command_is_run(run):
    deliver("a.csv", (1, 1))
    deliver("b.csv", (2, 10))
    run(TOTAL)
    os.rename("in/a.csv", "moved.csv")
    doubled = TOTAL.replace("+ sale", "+ 2 * sale")
    run(doubled)
    assert sql("select value from total") == [22]
    deliver("b.csv", (2, 100))
    output = run(doubled, exits=1)
    assert "would lose the records of in/a.csv" in output
    assert sql("select value from total") == [22]
    run(doubled, tried(output))
    assert sql("select value from total") == [200]


def test_calls_are_repeated_only_with_consent_and_keep_state_goes_on_without_them(run):
    deliver("a.csv", (1, 1))
    run(MAIL)
    edited = MAIL.replace("{sale.amount}", "{-sale.amount}")
    deliver("b.csv", (2, 2))
    output = run(edited, exits=1)
    assert "make the calls of mail again" in output
    assert ("with --keep-state" in output, mails()) == (True, [1])
    run(edited, "flowlog run shop_app.py --data data --keep-state")
    deliver("c.csv", (3, 3))
    assert "the earlier results stay as they are" in run(edited)
    assert mails() == [1, -2, -3]


def test_late_rows_that_cannot_be_counted_are_reported_by_each_run_until_the_user_decides(run):
    code = DAYS + MAIL.replace("(sales)", "(days)").replace("sale: Sale", "day").replace(
        "sale.amount", "day['n']"
    )
    deliver("a.csv", (1, 1), (3, 3))
    run(code)
    deliver("b.csv", (1, 10))
    assert "late days 1" in run(code, exits=7)
    assert "run again with --yes" in run(code, exits=7)
    assert (days(), mails()) == ([1], [1])
    run(code, "flowlog run shop_app.py --data data --yes")
    assert (days(), mails()) == ([11], [1, 11])


def test_a_saved_lookup_reaches_old_records_and_the_summary_counts_repeats_and_misses(run):
    deliver("a.csv", (1, 1))
    Path("shops.csv").write_text("shop,city\nsouth,Rome\nsouth,Bari\n")
    output = run(LOOKUP + TOTAL)
    assert "unmatched cities 1 repeated keys shops 1" in output
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\nsouth,Bari\n")
    assert "written cities-sql 1 written total-sql 0" in run(LOOKUP + TOTAL)
    Path("shops.csv").write_text("shop,city\nnorth,Be")
    assert "may be half written" in run(LOOKUP + TOTAL, exits=7)
    assert sql("select value from cities") == ["Oslo"]


def test_a_run_that_keeps_its_state_reads_a_saved_lookup_before_new_records(run):
    deliver("a.csv", (1, 1))
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\n")
    run(LOOKUP)
    deliver("b.csv", (2, 1))
    Path("shops.csv").write_text("shop,city\nnorth,Bergen\n")
    run(LOOKUP, "flowlog run shop_app.py --data data --keep-state")
    assert sql("select value from cities") == ["Oslo", "Bergen"]


@pytest.mark.parametrize("data", ["", " --data data"])
def test_old_sales_find_a_lookup_that_goes_through_by(run, data):
    code = LOOKUP.replace(' key="shop",', "").replace(
        "app.table(shops)",
        'shops.by(lambda x: str(x["shop"]), name="k", key=str).to_table(name="latest")',
    )
    deliver("a.csv", (1, 1), (2, 1), (3, 1))
    Path("shops.csv").write_text("shop,city\nnorth,Oslo\n")
    run(code, f"flowlog run shop_app.py{data}")
    assert sql("select value from cities") == ["Oslo"] * 3


@pytest.mark.parametrize("data", ["", " --data data"])
def test_a_failure_leaves_the_last_rows_and_rows_of_others_need_consent(run, data):
    code = """
@app.stream(sales)
def rows(sale: Sale) -> Sale:
    return sale

rows.to(table("rows"))
"""
    command = f"flowlog run shop_app.py{data}"
    deliver("a.csv", (1, 1))
    run(code, command)
    sql(
        "create trigger no_twos before insert on rows when new.amount = 2 begin select raise(abort, 'no'); end"
    )
    deliver("a.csv", (1, 3), (1, 2))
    run(code, command, exits=1)
    assert sql("select amount from rows") == [1]
    sql("insert into rows select key, at, shop, 7 from rows")
    wider = "@dataclass\nclass Wide(Sale):\n    tax: int\n" + code.replace("-> Sale", "-> Wide")
    wider = wider.replace("return sale", "return Wide(sale.at, sale.shop, sale.amount, 5)")
    output = run(wider, command, exits=1)
    assert "delete 1 row of rows in sqlite:///shop.db that flowlog has not written" in output
    assert sql("select amount from rows") == [1, 7]
    assert "BadRowError: no" in run(wider, tried(output), exits=1), "the trigger stays"
    sql("drop trigger no_twos")
    run(wider, tried(output))
    assert sql("select amount + tax from rows") == [8, 7]


def test_a_data_folder_that_has_recomputed_replaces_the_rows_of_a_later_whole_run(run):
    code = 'sales.to(fl.io.sql("sqlite:///shop.db", table="rows", key=()))'
    deliver("a.csv", (1, 1))
    run(code)
    deliver("a.csv", (1, 2))
    assert "Recomputed" in run(code)
    run(code, "flowlog run shop_app.py --yes")
    deliver("b.csv", (2, 3))
    run(code)
    assert sql("select amount from rows order by amount") == [2, 3]


def test_old_results_do_not_fail_a_run_or_its_recompute(run):
    code = DAYS + 'sales.to("copies")'
    deliver("a.csv", (1, 1), (5, 1))
    run(code)
    deliver("b.csv", (1, 2))
    output = run(code, "flowlog run shop_app.py --data data --yes")
    assert "Recomputed" in output
    assert "Lost" not in output


def test_another_spelling_of_a_constant_needs_no_recompute(run):
    code = """
RATE = 2 * 3

@app.stream(sales)
async def checked(sale: Sale) -> Sale:  # Calling it again would need consent.
    return sale

@app.table(checked)
def weighted(total: int, sale: Sale) -> int:
    return total + sale.amount * RATE
"""
    deliver("a.csv", (1, 1))
    run(code)
    deliver("b.csv", (1, 2))
    run(code.replace("2 * 3", "6"))
    run(code.replace("2 * 3", "6"))


def test_a_saved_file_that_a_step_reads_is_an_edit(run):
    code = "import json\n" + TOTAL.replace("+ sale", "+ json.loads(rate()) * sale")
    code += "def rate():\n    with open('rate.json') as file:\n        return file.read()\n"
    deliver("a.csv", (1, 1))
    Path("rate.json").write_text("2")
    run(code)
    assert "Recomputed" not in run(code)
    Path("rate.json").write_text("3")
    assert "because rate.json has changed" in run(code)
    assert sql("select value from total") == [3]


def test_what_the_steps_do_to_their_variables_is_no_edit_but_a_new_value_is(run):
    names = {"__name__": __name__, "seen": [], "rate": 1}
    exec(
        SALES + TOTAL.replace("return before + ", "seen.append(1)\n    return before + rate * "),
        names,
    )
    deliver("a.csv", (1, 1))
    assert [names["app"].run_once(data_dir="data").recomputed for _ in range(2)] == ["", ""]
    names["rate"] = 2
    assert names["app"].run_once(data_dir="data").recomputed == "total has changed"
    assert sql("select value from total") == [2]


def test_a_file_that_a_step_reads_counts_in_run_once_but_not_one_that_it_also_writes(run):
    code = "\nfrom pathlib import Path\n" + TOTAL.replace(
        "return before + ",
        "Path('seen').write_text(Path('seen').read_text() + 'x')\n"
        "    return before + int(Path('rate').read_text()) * ",
    )
    exec(
        compile(SALES + code, os.path.abspath("shop_app.py"), "exec"),
        names := {"__name__": __name__},
    )
    deliver("a.csv", (1, 1))
    Path("seen").touch()
    Path("rate").write_text("2")
    names["app"].run_once(data_dir="data")
    Path("rate").write_text("3")
    assert names["app"].run_once(data_dir="data").recomputed == "rate has changed"
    assert sql("select value from total") == [3]


def test_a_pattern_that_names_the_day_goes_on_and_keeps_the_earlier_rows(run, monkeypatch):
    every = SALES
    for day in 1, 2:
        monkeypatch.setitem(globals(), "SALES", every.replace("in/*", f"in/{day}.csv"))
        deliver(f"{day}.csv", (day, day))
        output = run(TOTAL)
    assert "so the earlier results stay as they are" in output
    assert sql("select value from total") == [3]


def test_rows_that_were_added_after_a_failed_recompute_need_consent(run):
    code = """
import os

@app.stream(sales)
def rows(sale: Sale) -> Sale:
    assert not os.path.exists("broken")
    return sale

rows.to(table("rows"))
"""
    deliver("a.csv", (1, 1))
    run(code)
    deliver("a.csv", (1, 3))
    Path("broken").touch()
    run(code, exits=1)
    output = run(code, "flowlog dev shop_app.py --data data --keep-state", exits=1)
    assert "the last recompute of shop has not ended" in output
    sql("insert into rows select key, at, shop, 7 from rows")
    os.remove("broken")
    output = run(code, exits=1)
    assert ("delete 1 row" in output, sql("select amount from rows")) == (True, [1, 7])
    run(code, tried(output))
    assert sql("select amount from rows") == [3]


@pytest.mark.parametrize("options", ["--data data", ""])
def test_a_note_in_a_row_that_goes_needs_consent_before_any_target_changes(run, options):
    code = """
sales.to(fl.io.csv("rows.csv"))
sales.to(table("rows"))
"""
    command = f"flowlog run shop_app.py {options}"
    deliver("a.csv", (1, 1), (2, 2))
    run(code, command)
    sql("alter table rows add note text")
    sql("update rows set note = 'mine' where amount = 1")
    deliver("a.csv", (1, 1), (2, 3))
    run(code, command)
    before = Path("rows.csv").read_text()
    deliver("a.csv", (1, 4), (2, 3))
    output = run(code, command, exits=1)
    assert "delete 1 row of table \"rows\" with values in 'note'" in output
    assert sql("select note from rows order by amount") == ["mine", None]
    assert Path("rows.csv").read_text() == before
    assert "--yes allows this run to delete 1 row" in run(code, tried(output))
    assert sql("select amount from rows order by 1") == [3, 4]


def test_a_question_about_calls_says_that_its_answer_covers_other_peoples_values(run):
    code = MAIL + 'sales.to(table("rows"))\n'
    deliver("a.csv", (1, 1))
    run(code)
    deliver("a.csv", (1, 2))
    assert "--yes also deletes what others have put" in run(code, exits=1)


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(x, marks=pytest.mark.slow) for x in range(2, 12))]
)
def test_random_events_leave_the_results_of_a_fresh_run(seed, tmp_path):
    runs = [one for one in file_story.play(seed, tmp_path, 6) if one.startswith("ran: ")]
    assert len(set(runs)) > 1, "some runs recompute, and others do not"

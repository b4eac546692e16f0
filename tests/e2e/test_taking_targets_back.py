"""A data folder writes its targets again after a run on other data has changed them."""

import re
import shutil
import signal
from pathlib import Path

import pytest

from flowlog.errors import FlowlogError
from tests.cli.test_dev_follows_files import wait_for
from tests.cli.test_dev_process import dev as dev
from tests.e2e.test_run import deliver, sql
from tests.e2e.test_run_follows_files import SALES, TOTAL
from tests.e2e.test_run_follows_files import run as run
from tests.e2e.test_sink_guards import AMOUNTS, amounts, broker, work

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

EDITED = TOTAL.replace("+ sale", "+ 100 * sale")
TOTALS = "select value from total order by key"
WHOLE_RUN = "flowlog run shop_app.py --yes"


@pytest.fixture
def replace_under_dev(dev):
    """Runs `flowlog dev` on the data folder until it has replaced the rows of an earlier run."""

    def replace(code):
        Path("shop_app.py").write_text(SALES + code)
        running = dev("shop_app.py", "--data", "data", "--http", "127.0.0.1:0")
        running.wait_line("replacing the rows of an earlier run")
        assert running.end(signal.SIGINT) == 0

    return replace


def deliver_to_south():
    Path("in/south.csv").write_text("at,shop,amount\n2025-03-02T10:00:00Z,south,3\n")


def overwrite(run):
    assert "also has the results of the data folder" in run(
        EDITED, "flowlog run shop_app.py --data other"
    )
    shutil.rmtree("other")


def trim(run, topic):
    run("", f"flowlog topics trim {topic} --before end --execute --data data")


def test_a_run_writes_a_table_again_that_a_plain_dev_has_overwritten(run, dev):
    deliver("a.csv", (1, 1))
    run(TOTAL)
    sql("alter table total add column note default 'new'")
    sql("update total set note = 'mine'")
    Path("shop_app.py").write_text(SALES + EDITED)
    running = dev("shop_app.py", "--http", "127.0.0.1:0")
    running.wait_line("also has the results of the data folder")
    wait_for(TOTALS, [100])
    assert running.end(signal.SIGINT) == 0

    deliver_to_south()
    assert "Replaced" in run(TOTAL)
    assert sql("select value || note from total order by key") == ["1mine", "3new"]
    assert not re.search("Replaced|warning", run(TOTAL))


def test_dev_writes_an_overwritten_table_again(run, replace_under_dev):
    deliver("a.csv", (1, 1))
    run(TOTAL)
    overwrite(run)
    replace_under_dev(TOTAL)
    assert sql(TOTALS) == [1]


def test_rows_of_input_that_only_the_other_data_has_read_go_only_with_a_yes(run):
    deliver("a.csv", (1, 1))
    run(TOTAL)
    deliver_to_south()
    overwrite(run)
    Path("in/south.csv").unlink()
    assert "run with --yes. That would lose the rows of" in run(TOTAL)
    assert sql(TOTALS) == [100, 300]
    run(TOTAL, "flowlog run shop_app.py --data data --yes")
    assert sql(TOTALS) == [1]


def test_results_that_are_no_longer_kept_come_back_by_the_resync_of_the_warning(run):
    deliver("a.csv", (1, 1))
    run(TOTAL)
    trim(run, "shop-total-sql-sink")
    overwrite(run)
    resync = re.search("flowlog sink resync .* DIR", run(TOTAL))[0]
    run(TOTAL, resync.replace("FILE.py", "shop_app.py").replace("DIR", "data --yes"))
    assert "warning" not in run(TOTAL)
    assert sql(TOTALS) == [1]


def test_dev_replaces_the_rows_of_a_whole_run_and_a_worker_does_not_double_them(
    run, replace_under_dev
):
    deliver("a.csv", (1, 1))
    run(TOTAL + AMOUNTS)
    deliver_to_south()
    run(TOTAL + AMOUNTS, WHOLE_RUN)
    for name in "a.csv", "south.csv":
        Path("in", name).unlink()
    deliver("b.csv", (3, 4))
    with broker("data") as bootstrap, pytest.raises(FlowlogError, match="could write rows twice"):
        work(bootstrap)
    replace_under_dev(TOTAL + AMOUNTS)
    assert (sql(TOTALS), amounts()) == ([5], [1, 4])


def test_a_run_warns_if_its_topic_lacks_rows_that_it_has_replaced(run):
    code = 'sales.to(table("sales"))'
    deliver("a.csv", (1, 1))
    run(code)
    run(code, WHOLE_RUN)
    trim(run, "sales")
    assert "now lacks the rows that topic sales no longer has" in run(code)


def test_looking_for_the_files_of_an_earlier_run_is_no_edit_of_the_source(run, replace_under_dev):
    deliver("a.csv", (1, 1))
    run(AMOUNTS, WHOLE_RUN)
    replace_under_dev(AMOUNTS)
    assert "Recomputed" not in run(AMOUNTS)


def test_a_run_writes_an_overwritten_csv_file_again(run):
    to_file = 'total.to(fl.io.csv("total.csv"))'
    deliver("a.csv", (1, 1))
    run(TOTAL + to_file)
    own_rows = Path("total.csv").read_text()
    run(EDITED + to_file, "flowlog run shop_app.py --data other")
    assert "100" in Path("total.csv").read_text()
    shutil.rmtree("other")
    run(TOTAL + to_file)
    assert Path("total.csv").read_text() == own_rows

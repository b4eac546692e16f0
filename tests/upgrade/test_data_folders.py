"""`flowlog run` and `flowlog dev` go on with a release's data folder, and its records of their sinks."""

import shutil

import pytest

from tests.upgrade.golden.archive import archives
from tests.upgrade.golden.project import Project, each_target
from tests.upgrade.releases import FIFTH, SEVENTH, SIXTH, TREE, WAIT_S, broker, worker

pytestmark = pytest.mark.thorough


@pytest.fixture
def project(archive):
    with archive.unpacked("project") as home:
        yield Project(archive, home)


@pytest.mark.parametrize("command", ["run", pytest.param("dev", marks=pytest.mark.slow)])
@archives(FIFTH, SIXTH)
def test_views_stay_partitioned_until_they_are_recomputed(archive, project, command):
    def run_and_count_partitions(*flags):
        if command == "run":
            project.run(*flags)
        else:
            project.run_dev(project.has_right_sink, *flags)
        assert project.has_right_sink()
        assert project.rows("balances") == project.expected_balances()
        stores = {store["name"]: store for store in project.flowlog("state", "stores")}
        return stores["balances"]["partition_count"]

    if archive.is_since(SIXTH):  # An earlier folder gets its tables' description in its next run.
        assert project.rows("balances") == project.expected_balances()
    project.add("cy")
    assert run_and_count_partitions("--keep-state") == 2  # Else a new release recomputes.
    project.add("ada", 30)  # A corrected file is a reason to recompute.
    assert run_and_count_partitions() == 1


@archives(SEVENTH)
def test_it_is_read_and_goes_on_also_after_a_move(project):
    assert project.rows("debits") == [("ada", 10), ("bob", 10)]
    project.folder = project.folder.rename(project.home / "moved")
    project.add("cy")
    summary = project.run("--keep-state")
    assert (summary["read"], summary["replaced"]) == ({"transfers": 1}, [])
    assert project.fees() == each_target(ada=1, bob=1, cy=1)


@archives(SEVENTH)
def test_an_edit_of_the_code_and_of_a_steps_file_is_noticed(project):
    code = project.folder / "books.py"
    code.write_text(code.read_text().replace("FEE_FACTOR = 1", "FEE_FACTOR = 20"))
    (project.folder / "fee").write_text("3")
    assert "fee has changed" in project.run()["recomputed"]
    assert project.fees() == each_target(ada=60, bob=60)


@archives(SEVENTH)
def test_a_file_stays_withdrawn(archive):
    with archive.unpacked("withdrawn") as home:
        project = Project(archive, home)
        assert project.run()["recomputed"].startswith("the rows of bob.jsonl were withdrawn")
        assert project.fees() == each_target(ada=1)


@archives(SEVENTH)
def test_the_rows_of_a_deleted_data_folder_stop_a_worker_and_a_run_replaces_them(project, tmp_path):
    shutil.rmtree(project.folder / "data")
    with (
        broker(TREE, tmp_path / "data") as server,
        worker(TREE, "books.py", server.bootstrap, project.folder, project.env) as refused,
    ):
        assert refused.process.wait(WAIT_S) != 0
        assert "TARGET_NOT_EMPTY" in refused.log
    (project.folder / "fee").write_text("2")
    project.run("--yes")  # It asks, because the app also reads a topic.
    assert project.fees() == each_target(ada=2, bob=2)

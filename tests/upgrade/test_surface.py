"""What a program could use in a release, it can use in the working tree."""

import json
import os
import re
import shutil
import sys
from functools import cache
from pathlib import Path

import pytest

from tests.upgrade.moved_internals import guard_imports
from tests.upgrade.releases import FIRST, LAST, run, since
from tests.upgrade.surface_changes import breaks

RELEASES = Path(os.environ.get("FLOWLOG_RELEASES", "")).absolute()
HERE = Path(__file__).parent

HARMLESS = {
    r"App\.stream: (concurrency|ordered) has the default None": "None means the same value",
    r"Table\w*\.scan: limit has the default None": "a scan was cut off without a word",
    r"Cluster\.wait: (doing|action)": "only flowlog.client has the futures that it takes",
    r"flowlog topics .*: is at most 10000": "no cluster has that many brokers or new partitions",
    r"Topology\.hop_counts: is gone": "an undocumented step of planning a task's waits",
    r"Client\.find: \*options is gone": "it names each option that it has passed on",
    r"TopologyTestDriver\.\(is a TopologyTestDriver\)": "that is another name of fl.TestDriver",
}
"""Differences that break no program, with the reason."""

_REWORDED = {
    "test_late_records_are_not_dropped_in_silence": "asserts a warning's arguments",
    "(as_of_joins and test_options_that_do_not_fit and not options0)": "asserts an error's words",
}
_RETRIES_WITH_STATE = {
    "(app_services and test_mistakes_are_reported_when_the_step_is_declared)": "asserts a refusal",
}
_SEND_TO_TABLE = {"test_a_client_that_sends_to_a_table_is_pointed": "asserts a refusal"}
_PATCHES_SUMS = {"test_a_sum_of_rows_does_not_lose_small_floats": "patches an internal function"}
_UNIT_ADVICE = {"test_another_unit_is_an_error_that_names_it": "runs the words of an error"}
OUTDATED_TESTS = {
    "f987fd9": {
        "test_a_topic_is_a_table_of_its_latest_values": "asserts that there is no changelog",
        "test_a_key_whose_type_cannot_be_told_must_be_said": "asserts the words of an error",
        "test_dead_letters_say_what_where_and_why": "retention deleted dead letters with old times",
    },
    "b95a1ce7": {
        **_REWORDED,
        "(test_async_functions_keep_the_order and partition)": "its calls overlapped; see the changelog",
        "(test_idle_close_does_not_move_the_time_of_steps_beside_it and other1)": "asserts a refusal",
        "test_a_fold_of_rows_without_undo_is_refused": "it is refused at its first row",
        "test_deletes_that_a_repartition_topic_would_drop_are_refused": "deletes pass it",
        "test_a_state_that_could_not_be_read_again_is_not_committed": "its infinity can be stored",
        "(test_a_key_that_is_spelled_differently and UUID and key1)": "asserts a warning's words",
        "test_a_computed_table_has_no_history": "asserts a refusal",
    },
    "02b56778": {
        **_UNIT_ADVICE,
        "test_a_computed_table_has_no_history": "asserts a refusal",
        **_REWORDED,
        **_RETRIES_WITH_STATE,
    },
    "2c315a43": {
        **_UNIT_ADVICE,
        **_SEND_TO_TABLE,
        **_RETRIES_WITH_STATE,
        **_REWORDED,
        "test_a_computed_table_has_no_history": "asserts a refusal",
        **_PATCHES_SUMS,
    },
    "c0eaebdb": {
        **_UNIT_ADVICE,
        **_SEND_TO_TABLE,
        **_RETRIES_WITH_STATE,
        **_REWORDED,
        **_PATCHES_SUMS,
        "test_a_global_table_does_not_wait": "asserts an error's words",
        "test_a_list_is_not_read_from_its_start_again": "asserts the size of an internal cache",
        "(test_mistakes_are_refused_at_the_declaration and takes and fl.agg)": "asserts a refusal",
    },
    "591d001a": _RETRIES_WITH_STATE | _SEND_TO_TABLE | _PATCHES_SUMS | _UNIT_ADVICE,
    "ebe4f5be": _SEND_TO_TABLE | _PATCHES_SUMS | _UNIT_ADVICE,
}
"""Tests of a release that assert something that no program can rely on, with the reason."""


def documented_imports(commit):
    """MODULE:NAME of what the release's pages and examples import."""
    source = RELEASES / commit / "source"
    paths = [source / "README.md", *source.glob("docs/**/*.md"), *source.glob("examples/*.py")]
    text = "\n".join(path.read_text() for path in paths)
    found = re.findall(r"^from (flowlog[\w.]*) import ([\w, ]+)$", text, re.MULTILINE)
    return sorted({f"{module}:{name}" for module, names in found for name in names.split(", ")})


@cache
def listings(commit):
    """The release's listing, and that of the working tree."""
    arguments = [HERE / "surface_listing.py", *documented_imports(commit)]
    pythons = [RELEASES / commit / "bin" / "python", sys.executable]
    return [json.loads(run(python, *arguments, cwd=RELEASES)) for python in pythons]


@pytest.mark.parametrize("part", ["python", "commands", "routes", "settings"])
@pytest.mark.parametrize("commit", since(FIRST))
def test_nothing_is_removed_or_narrowed(commit, part):
    old, new = listings(commit)
    assert len(old[part]) > 10
    found = breaks(old[part], new[part])
    assert [line for line in found if not any(re.match(one, line) for one in HARMLESS)] == []


def test_the_listing_has_connectors_test_tools_routes_and_file_keys():
    old, _ = listings(LAST)
    assert {name for part in old.values() for name in part} >= {
        *("flowlog.io.parquet", "SinkRun.partitions", "flowlog.testing.check_sink"),
        *("console POST /api/v1/letters/replay", "registry PUT /config/*"),
        *("flowlog.toml [worker] transport", "flowlog.toml [client] sasl.password.file"),
    }
    assert "settle" in [one["name"] for one in old["python"]["flowlog.io.files"]["parameters"]]


def test_a_removed_flag_is_noticed():
    old, _ = listings(LAST)
    without = {name: one for name, one in old["commands"].items() if name != "flowlog dev --port"}
    assert breaks(old["commands"], without) == ["flowlog dev --port: is gone"]


@pytest.mark.parametrize("commit", since(FIRST))
def test_the_examples_compile_to_apps(commit, tmp_path):
    examples = sorted((RELEASES / commit / "source" / "examples").glob("*.py"))
    program = (
        "import sys; from flowlog.cli.common.loading import load_app\n"
        "for path in sys.argv[1:]: print(load_app(path).topology().app)"
    )
    apps = run(sys.executable, "-c", program, *examples, cwd=tmp_path).split()
    assert len(apps) == len(examples) > 0


@pytest.mark.slow
@pytest.mark.parametrize("commit", since(FIRST))
def test_the_tests_of_the_public_api_and_the_examples_pass(commit, tmp_path):
    run_tests_of(commit, tmp_path, "streams/test_app_*.py", "examples/test_small*.py")


def test_a_part_of_the_last_releases_tests_passes(tmp_path):
    subjects = "steps", "tables", "state", "windows", "joins", "errors", "driver", "migrations"
    run_tests_of(LAST, tmp_path, *(f"streams/test_app_{one}.py" for one in subjects))


def run_tests_of(commit, tmp_path, *patterns):
    """They run in a copy of the release that lacks the package."""
    copy = tmp_path / "release"
    source = RELEASES / commit / "source"
    shutil.copytree(source, copy, ignore=shutil.ignore_patterns("flowlog", "__pycache__"))
    files = [path for pattern in patterns for path in copy.glob(f"tests/{pattern}")]
    for path in files:
        guard_imports(path)
    shutil.copy(HERE / "moved_internals.py", copy)
    # These helpers are made of internals, so only the working tree's versions fit.
    for helper in "streams/sandbox.py", "streams/simulation/commands.py":
        if (target := copy / "tests" / helper).parent.is_dir():
            shutil.copy(HERE.parent / helper, target)
    report = run(
        *(sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"),
        *("-p", "moved_internals", "-rfs", *["--hypothesis-profile=fixed"] * (commit != FIRST)),
        *("-W", "ignore::DeprecationWarning", "-W", "ignore::FutureWarning"),
        *("-W", "ignore:It looks like `register_random`"),  # As in tests/conftest.py.
        *("-k", " and ".join(f"not {name}" for name in OUTDATED_TESTS.get(commit, ()))),
        *files,
        cwd=copy,
    )
    counts = {word: int(count) for count, word in re.findall(r"(\d+) (passed|skipped)", report)}
    assert counts["passed"] > 5 * counts.get("skipped", 0), report

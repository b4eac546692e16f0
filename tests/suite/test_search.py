"""The search keeps the seeds that fail, and they run as tests."""

import pytest

from tests.suite import search

PROGRAM = """
import sys
first, count = int(sys.argv[2]), int(sys.argv[4])
sys.exit(102 in range(first, first + count))
"""


@pytest.mark.thorough
@pytest.mark.parametrize("command", search.found_commands())
def test_a_seed_that_once_failed_passes(command):
    assert search.passes(command)


@pytest.mark.parametrize(("count", "found"), [(2, []), (5, ["toy --first 102 --seeds 1"])])
def test_only_a_failing_seed_is_kept(tmp_path, monkeypatch, count, found):
    (tmp_path / "toy.py").write_text(PROGRAM)
    (tmp_path / "found").write_text("# A comment\n")
    monkeypatch.setattr(search, "ROOT", tmp_path)
    monkeypatch.setattr(search, "FOUND_SEEDS", tmp_path / "found")
    monkeypatch.setitem(search.SIMULATIONS, "toy", ("toy", count))
    monkeypatch.setattr(search.random, "randrange", lambda *_: 100)
    assert search.search(["toy"], minutes=0) == found == search.found_commands()

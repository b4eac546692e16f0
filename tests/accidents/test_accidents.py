"""The accidents that are quick to have; `python -m tests.accidents` has them all."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.accidents import after_a_kill, disks, files, processes  # noqa: F401  (each fills the table)
from tests.accidents.accident import ACCIDENTS, Accident, run
from tests.accidents.real_data import RealData, prepare
from tests.accidents.site import Site

pytestmark = pytest.mark.e2e

BY_DEFAULT = {"second-disk-not-mounted", "killed-while-writing"}
QUICK = [
    pytest.param(a, id=a.name, marks=() if a.name in BY_DEFAULT else pytest.mark.thorough)
    for a in ACCIDENTS.values()
    if a.is_quick
]


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> RealData:
    return prepare(tmp_path_factory.mktemp("data"))


@pytest.mark.parametrize("accident", QUICK)
@pytest.mark.thorough
def test_after_an_accident_all_is_served_or_reported(
    accident: Accident, data: RealData, tmp_path: Path
) -> None:
    site = Site.copy_of(data.now, tmp_path / "site", backup=data.backup)
    try:
        assert run(accident, site).faults == []
    finally:
        site.remove()

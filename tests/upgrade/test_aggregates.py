"""Events, states, remembered commands and projections go on from what a release stored."""

import json
from pathlib import Path

import pytest

from tests.upgrade.releases import THIRD, TREE, broker, flowlog, python, since, variants, worker

PROGRAM = Path(__file__).parent / "stored" / "bank.py"


def execute(release, server, *commands):
    """The version after each command, the amounts of all events, and the balance."""
    return json.loads(python(release, PROGRAM, server.bootstrap, *commands))


@pytest.mark.parametrize("way", variants("restart", "reset", "restore"))
@pytest.mark.parametrize("release", since(THIRD))
def test_no_command_is_decided_twice(release, way, tmp_path):
    data, folder, backups = tmp_path / "data", tmp_path / "worker", tmp_path / "backups"
    with (
        broker(release, data) as old,
        worker(release, PROGRAM, old.bootstrap, folder, {}) as running,
    ):
        running.wait_until(lambda: running.rows("turnover"), {})
        assert execute(release, old, "a=100", "b=-500", "c=-30") == [[1, None, 2], [100, -30], 70]
        running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "fees": 2})
        assert "with the direct transport" in running.log
        if way == "restore":
            data = tmp_path / "restored"
            flowlog(release, "backup", backups, "-b", old.bootstrap)
            flowlog(TREE, "restore", backups, "--data-dir", data)
        running.stop()
    with broker(TREE, data) as new:
        if way == "reset":
            flowlog(TREE, "app", "reset", PROGRAM, "--yes", "-b", new.bootstrap)
        with worker(TREE, PROGRAM, new.bootstrap, folder, {}) as running:
            running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "fees": 2})
            # The second round repeats each command, with the client of the release.
            for client in TREE, release:
                found = execute(client, new, "d=1000", "a=100", "b=-500")
                assert found == [[3, 1, None], [100, -30, 1000], 1070]
            running.wait_until(lambda: running.rows("turnover"), {"ada": 1130, "fees": 3})
            running.stop()

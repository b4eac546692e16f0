"""Clients of the working tree read through a rebuild whose workers all run the last release."""

import os
import runpy
from contextlib import ExitStack
from pathlib import Path

import pytest

import flowlog as fl
from tests.upgrade.releases import LAST, WAIT_S, broker, started, worker

PROGRAM = Path(__file__).parent / "stored" / "league.py"


def test_clients_of_both_versions_follow_the_workers_of_a_release(tmp_path, monkeypatch):
    def env(version):
        return {"LEAGUE_CODE": "old", "LEAGUE_VERSION": str(version)}

    def connect(version):
        for name, value in env(version).items():
            monkeypatch.setenv(name, value)
        code = runpy.run_path(str(PROGRAM))
        return stack.enter_context(code["app"].connect(server.bootstrap)), code

    def wins():
        rows = (client.get(code["teams"], "ajax", wait=f"{WAIT_S}s") for client, code in clients)
        return [row and row.wins for row in rows]

    with broker(LAST, tmp_path / "data") as server, ExitStack() as stack:
        clients = (old, old_code), (new, _) = connect(1), connect(2)
        old.send(old_code["results"], 2, key="ajax")
        with worker(LAST, PROGRAM, server.bootstrap, tmp_path / "old", env(1)) as running:
            old.caught_up()
            assert wins() == [2, 2]
            with pytest.raises(fl.StateError, match=r"version 1 .* version 2, .* 0\.5\.0"):
                new.caught_up()
            line = "app", "rebuild", PROGRAM, "--yes", "-b", server.bootstrap
            stack.enter_context(started(LAST, *line, cwd=tmp_path, env=os.environ | env(2)))
            running.process.wait(WAIT_S)
            assert "APP_REPLACED" in running.log
        with worker(LAST, PROGRAM, server.bootstrap, tmp_path / "new", env(2)):
            old.send(old_code["results"], 1, key="ajax")
            new.caught_up()
            assert wins() == [3, 3]

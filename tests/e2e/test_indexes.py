"""The leaderboard example on two workers: Python, HTTP and the CLI give the same answers."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

from flowlog.cli.main import main
from flowlog.streams.errors import StateError
from flowlog.streams.queries import query, reading
from tests.e2e.running_worker import RunningWorker
from tests.examples.test_small_examples import load


def leaderboard():
    example = load("leaderboard")
    example.app.partitions = 4
    example.broken = example.players.index(lambda row: 1 / row.points, name="broken")
    return example


@pytest.mark.thorough
def test_every_way_to_ask_gives_the_rows_of_all_workers(
    flowlog_broker, tmp_path, capsys, monkeypatch
):
    monkeypatch.setattr(reading, "ROWS_AT_A_TIME", 1)
    bootstrap, game = flowlog_broker.bootstrap, leaderboard()

    def state(*arguments):
        assert main(["state", *arguments, "--http", worker.worker.own_address]) == 0
        return [json.loads(line)["key"] for line in capsys.readouterr().out.splitlines()]

    with (
        game.app.connect(bootstrap) as client,
        RunningWorker(leaderboard().app, bootstrap, tmp_path / "a") as worker,
        closing(HTTPConnection(worker.worker.own_address, timeout=60)) as http,
    ):
        with RunningWorker(leaderboard().app, bootstrap, tmp_path / "b"):
            for number in range(20):
                played = game.Game(f"p{number:02}", "NO" if number % 2 else "IT", number)
                client.send(game.games, played, timestamp=1000)
            client.caught_up()
            norwegians, wait = [f"p{number:02}" for number in range(1, 20, 2)], ("--wait", "1m")
            assert [key for key, _ in client.find(game.by_country, "NO", wait="1m")] == norwegians
            assert state("find", "players", "country", "--from-value", "J", *wait) == norwegians
            assert state("top", "players", "national", "IT", *wait) == ["p18", "p16", "p14"]
            assert state("top", "hourly", "best", "--at", "5", *wait)[:2] == ["p19", "p18"]
            with pytest.raises(StateError, match="failed at key 'p00': ZeroDivisionError"):
                list(client.find(game.broken, wait="1m"))

            http.request("GET", "/v1/rankings/players/best/changes?wait=1m")
            events = (json.loads(x[5:]) for x in http.getresponse() if x.startswith(b"data:"))
            feed = client.changes(game.best, timeout="1m")
            assert next(events)["entries"][0]["key"] == next(feed)[0][0] == "p19"
        client.send(game.games, game.Game("p19", "NO", -19), timestamp=1000)
        wanted = [f"p{number:02}" for number in range(18, 8, -1)]
        assert [row["key"] for row in next(events)["entries"]] == wanted
        assert [key for key, _ in next(feed)] == wanted

        monkeypatch.setattr(query, "PAGE_BYTES", 1)
        before, rows = list(client.find(game.by_country)), iter(client.find(game.by_country))
        assert next(rows) == before[0]
        client.send(game.games, game.Game("p00", "SE", 1), timestamp=1000)
        client.send(game.games, game.Game("p19", "AT", 1), timestamp=1000)
        client.caught_up()
        assert list(rows) == before[1:]

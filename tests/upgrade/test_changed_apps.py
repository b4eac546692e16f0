"""An app goes on after a release has repartitioned it, migrated and indexed its rows, and erased a key."""

import os
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.topology.graph.names import application_id, changelog_topic
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import producing
from tests.upgrade.releases import FOURTH, TREE, WAIT_S, broker, since, started, variants, worker

PROGRAM = Path(__file__).parent / "stored" / "league.py"
CHANGELOG = "league-teams-changelog"
SMALL_SEGMENTS = {"__consumer_offsets": 2**22, "__transaction_state": 2**22, CHANGELOG: 8_400_000}


class League:
    def __init__(self, folder):
        self.folder, self.wins = folder, Counter()
        self.env = {"LEAGUE_CODE": "old", "LEAGUE_VERSION": "1"}

    def use(self, release, server):
        self.release, self.bootstrap = release, server.bootstrap
        self.cluster = Cluster(ClientSettings(server.bootstrap))

    def worker(self):
        return worker(self.release, PROGRAM, self.bootstrap, self.folder / "worker", self.env)

    def start(self, action, *arguments):
        line = "app", action, PROGRAM, *arguments, "--yes", "-b", self.bootstrap
        return started(self.release, *line, cwd=self.folder, env=os.environ | self.env)

    def run(self, *arguments):
        with self.start(*arguments) as process:
            assert process.wait(WAIT_S) == 0

    def play(self, wins):
        self.wins.update(wins)
        with producing(self.bootstrap) as producer:
            for team, count in wins.items():
                producer.produce("results", str(count), team)

    def check(self, running):
        def keys(path):
            return [row["key"] for row in running.get(path)["entries"]]

        rows = {team: {"points": 3 * count} for team, count in self.wins.items()}
        running.wait_until(lambda: running.rows("teams"), rows)
        ranked = sorted(self.wins, key=lambda team: (self.wins[team], team), reverse=True)
        assert keys("rankings/teams/best") == ranked[:3]
        assert keys("indexes/teams/points") == ranked[::-1]
        for team, row in rows.items():  # A look-up goes by the placement.
            assert running.get(f"tables/teams/{team}")["value"] == row
        app = application_id("league", int(self.env["LEAGUE_VERSION"]))
        assert len(self.cluster.partitions_of(changelog_topic(app, "teams"))) == 4

    def segment_sizes(self):
        settings = admin_of(self.cluster).topic_settings
        return {name: int(settings(name)["segment.bytes"]) for name in SMALL_SEGMENTS}


@pytest.mark.parametrize("way", variants("reset", "rebuild"))
@pytest.mark.parametrize("release", since(FOURTH))
def test_placements_migrations_indexes_and_erasures_hold(release, way, tmp_path):
    league = League(tmp_path)
    with broker(release, tmp_path / "data") as old:
        league.use(release, old)
        create_topic(league.cluster, NewTopic("results", 2, -1, {"retention.ms": "-1"}))
        league.play({f"t{number}": number for number in range(1, 13)})
        with league.worker() as running:
            rows = {team: {"wins": count} for team, count in league.wins.items()}
            running.wait_until(lambda: running.rows("teams"), rows)
            running.stop()
        league.run("repartition", "4")
        league.env["LEAGUE_CODE"] = "new"
        league.play({"t1": 20, "t12": 30})
        with league.worker() as running:
            league.check(running)
            league.run("forget", "--key", "t12")
            del league.wins["t12"]
            league.check(running)
            running.stop()
        if release == FOURTH:
            assert min(league.segment_sizes().values()) >= 100 * 2**20
    with broker(TREE, tmp_path / "data") as new, ExitStack() as stack:
        league.use(TREE, new)
        with league.worker() as running:
            league.check(running)
            league.play({f"t{number}": 5 * number for number in range(2, 10)})
            league.check(running)
            running.wait_until(league.segment_sizes, SMALL_SEGMENTS)
            if way == "reset":
                running.stop()
                league.run("reset")
            else:  # The command ends when the worker of the new version has taken over.
                league.env["LEAGUE_VERSION"] = "2"
                rebuild = stack.enter_context(league.start("rebuild"))
                running.process.wait(WAIT_S)
                assert "APP_REPLACED" in running.log
        with league.worker() as running:
            if way == "rebuild":
                assert rebuild.wait(WAIT_S) == 0
            league.check(running)
            league.play({"t12": 1})  # It begins anew.
            league.check(running)
            running.stop()

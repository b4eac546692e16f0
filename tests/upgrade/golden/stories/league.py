"""Apps that a release has repartitioned, migrated, indexed, erased from and rebuilt: `stored/league.py`."""

from collections import Counter

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import FOURTH, SECOND

ERASED = "t12"


class League(Story):
    name, program, oldest = "league", "league.py", FOURTH

    def __init__(self, site):
        super().__init__(site)
        self.env = {"LEAGUE": self.name, "LEAGUE_CODE": "new", "LEAGUE_VERSION": "1"}

    def begin(self):
        self.run_old_code()
        self.flowlog("app", "repartition", self.path, "4", "--yes")

    def run_old_code(self):
        self.env |= {"LEAGUE_CODE": "old", "LEAGUE_VERSION": "1"}
        self.client.create([f"{self.name}-results"], 2)
        self.play({f"t{number}": number for number in range(1, 13)})
        with self.worker() as running:
            self.check(running)
            running.stop()

    def interrupt(self):
        self.env["LEAGUE_CODE"] = "new"
        self.play({"t1": 20, ERASED: 30})
        with self.worker() as running:
            self.check(running)
            self.flowlog("app", "forget", self.path, "--key", ERASED, "--yes")
            (self.folder / "erased").write_text(str(len(self.sent())))
            self.check(running)
            running.stop()
        self.play({"t2": 3})

    def resume(self, running):
        self.check(running)
        self.play({f"t{number}": 5 * number for number in range(2, 10)} | {ERASED: 1})
        self.check(running)
        wins = self.wins()
        ranked = sorted(wins, key=lambda team: (wins[team], team), reverse=True)
        for path, keys in (
            ("rankings/teams/best", ranked[:3]),
            ("indexes/teams/points", ranked[::-1]),
        ):
            assert [row["key"] for row in running.get(path)["entries"]] == keys
        for team, count in wins.items():  # A look-up goes by the placement.
            assert running.get(f"tables/teams/{team}")["value"] == {"points": 3 * count}
        assert len(running.get("tasks")["tasks"]) >= 4

    def play(self, wins):
        self.send((f"{self.name}-results", team, str(count)) for team, count in wins.items())

    def wins(self):
        erased = self.folder / "erased"
        wins, before_erasure = Counter(), int(erased.read_text()) if erased.exists() else 0
        for number, one in enumerate(self.sent()):
            if one.key != ERASED or number >= before_erasure:
                wins[one.key] += int(one.value)
        return wins

    def expected_tables(self):
        field, factor = ("wins", 1) if self.env["LEAGUE_CODE"] == "old" else ("points", 3)
        return {"teams": {team: {field: factor * count} for team, count in self.wins().items()}}


class Cup(League):
    """Version 2 has replaced version 1. From 0.2.0 on, that is kept for a rollback."""

    name, oldest = "cup", SECOND

    def __init__(self, site):
        super().__init__(site)
        self.env |= {"LEAGUE_CODE": "old", "LEAGUE_VERSION": "2"}

    def begin(self):
        self.run_old_code()
        keep = ["--keep", "36500d"] * self.archive.is_since(FOURTH)
        with self.worker() as live:
            self.env["LEAGUE_VERSION"] = "2"
            with self.switched(live, "rebuild", "--state-dir", "state", *keep) as running:
                self.resume(running)
                running.stop()

    def interrupt(self):
        with self.worker() as running:
            self.resume(running)
            running.stop()
        self.play({"t2": 3})

    def resume(self, running):
        self.play({"t1": 2, "t7": 1})
        self.check(running)

"""A table with an index and a ranking. The new code (LEAGUE_CODE=new) migrates its rows."""

import os
from dataclasses import dataclass

import flowlog as fl


@dataclass
class Wins:
    wins: int = 0


@dataclass
class Points:
    points: int = 0


NAME = os.environ["LEAGUE"]
app = fl.App(NAME, version=int(os.environ["LEAGUE_VERSION"]), partitions=2)
results = app.topic(f"{NAME}-results", key=str, value=int)

if os.environ["LEAGUE_CODE"] == "old":

    @app.table(results)
    def teams(state: Wins, wins: int) -> Wins:
        return Wins(state.wins + wins)

else:

    @app.table(results)
    def teams(state: Points, wins: int) -> Points:
        return Points(state.points + 3 * wins)

    @teams.migrate
    def _(old: Wins) -> Points:
        return Points(3 * old.wins)

    teams.index("points")
    teams.top(3, by="points", name="best")

"""A live leaderboard: the best players overall, in each country, and in each hour.

flowlog dev examples/leaderboard.py
python examples/leaderboard.py    # in a second terminal: prints the top 10 whenever it changes
echo '{"player": "ada", "country": "NO", "points": 30}' | flowlog produce games
flowlog state top players national NO
flowlog state top hourly best
flowlog state find players country NO
"""

from __future__ import annotations

from dataclasses import dataclass

import flowlog as fl


@dataclass
class Game:
    player: str
    country: str
    points: int


@dataclass
class Player:
    country: str = ""
    points: int = 0


app = fl.App("leaderboard")
games = app.topic("games", value=Game)
by_player = games.by("player", name="by-player")


@app.table(by_player)
def players(player: Player, game: Game) -> Player:
    return Player(game.country, player.points + game.points)


@app.table(by_player, window=fl.tumbling("1h", grace="1m"))
def hourly(points: int, game: Game) -> int:
    return points + game.points


by_country = players.index("country")
best = players.top(10, by="points", name="best")
national = players.top(3, by="points", per="country", name="national")
best_of_hour = hourly.top(10, name="best")

if __name__ == "__main__":
    with app.connect() as client:
        for ranking in client.changes(best):
            print("Leaderboard")
            for place, (name, player) in enumerate(ranking, 1):
                print(f"{place:3}. {name:20} {player.country:3} {player.points:8}", flush=True)

"""Random apps that mix joins by any field, ranked tables and sorted aggregates with the other steps."""

from collections import defaultdict
from collections.abc import Callable
from typing import Any

import flowlog as fl
from tests.streams.random_apps import RandomApp, Table, key_of, mix, same


def highest(row: dict[str, Any]) -> int:
    return int(row["high"])


def by_group(rows: dict[str, int]) -> dict[str, list[tuple[int, str]]]:
    groups = defaultdict(list)
    for key, value in rows.items():
        groups[key_of(value)].append((value, key))
    return groups


class ChangingRowsApp(RandomApp):
    """Heartbeats are in groups of their own, so they meet no other row."""

    def kinds_of_steps(self, steps: list[Callable[[], Any]]) -> list[Callable[[], Any]]:
        own = [self.maximum, self.ranked, self.row_join, self.table_join, self.regroup, self.fold]
        return [*3 * own, self.foreign_key, self.updates, self.to_table, self.window]

    def highest_of(self, name: str, rows: Any) -> Any:
        agg = fl.agg(high=fl.max(same))
        groups = self.app.table(rows, by=key_of, agg=agg, name=f"{name}-max", drop_empty=True)
        return groups.map(highest, name=name)

    def maximum(self) -> Table:
        def at(now: int) -> dict[str, int]:
            return {group: max(rows)[0] for group, rows in by_group(source.at(now)).items()}

        source = self.table()
        name = self.name("maximum", source)
        return Table(name, self.highest_of(name, source.handle), at, source.topics, False)

    def ranked(self) -> Table:
        def at(now: int) -> dict[str, int]:
            return {key: value for value, key in map(max, by_group(source.at(now)).values())}

        source = self.table()
        name = self.name("ranked", source)
        handle = source.handle.top(1, per=key_of, name=name).to_table(name=name)
        return Table(name, handle, at, source.topics, False)

    def row_join(self) -> Table:
        left, right = self.table(), self.table(new=0.4)
        how: Any = self.random.choice(("inner", "left", "outer", "semi", "anti"))

        def at(now: int) -> dict[str, int]:
            a, b = by_group(left.at(now)), by_group(right.at(now))
            if how in ("semi", "anti"):
                kept = (rows for group, rows in a.items() if (group in b) == (how == "semi"))
                return {key: value for rows in kept for value, key in rows}
            groups = {"inner": a.keys() & b, "left": set(a), "outer": a.keys() | b}[how]
            none = [(None, "")]
            pairs = (
                mix(x, y) for g in groups for x, _ in a.get(g, none) for y, _ in b.get(g, none)
            )
            results = by_group({str(number): value for number, value in enumerate(pairs)})
            return {group: max(rows)[0] for group, rows in results.items()}

        name = self.name("row_join", left, right, how)
        sides: list[Any] = [one.handle.by(key_of, name=f"{name}-by") for one in (left, right)]
        if how in ("semi", "anti"):
            handle = self.app.join(sides[0], sides[1], how=how, name=name)(same)
        else:
            pairs = self.app.join(sides[0], sides[1], how=how, name=f"{name}-pairs")(mix)
            handle = self.highest_of(name, pairs)
        return Table(name, handle, at, left.topics | right.topics, False)

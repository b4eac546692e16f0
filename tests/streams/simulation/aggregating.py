"""Random apps of declared aggregates, which run on columns. They stand in for a `RandomApp`."""

import random
from collections import defaultdict

import flowlog as fl
from tests.streams.random_apps import END_MS, HEARTBEATS, KEYS, START_MS

COLUMNS = {fl.count: len, fl.sum: sum, fl.max: max, fl.min: min}
SESSIONS = fl.session(8, grace=35)
WINDOWS = None, fl.tumbling(100, grace=35), fl.hopping(150, every=50, grace=35), SESSIONS
GROUPS, BEATS = tuple(KEYS), tuple(HEARTBEATS)


def group_of(value: int) -> str:
    return BEATS[~value] if value < 0 else GROUPS[value % 2]


def only_column(row: dict) -> int:
    return row["n"]


def without_window(row: dict, ctx: fl.Ctx) -> fl.Rec[str, int]:
    return fl.rec(row["n"], key=ctx.key.key)


class AggregatingApp:
    def __init__(self, seed, promises=None, version=1):
        self.seed, self.promises, pick = seed, promises, random.Random(seed)
        self.app = fl.App(f"declared{seed}", partitions=pick.choice((1, 2, 3)), version=version)
        self.inputs = [
            (START_MS + n + pick.randint(0, 35), "in", pick.choice(KEYS), pick.randint(1, 999))
            for n in range(300)
        ]
        self.first, *self.heartbeats = (
            [(time, "in", key, ~index) for index, key in enumerate(HEARTBEATS)]
            for time in (START_MS // 2, 2 * END_MS, 3 * END_MS)
        )
        self.tables = {
            f"t{n}": tuple(map(pick.choice, (list(COLUMNS), WINDOWS, (None, group_of, group_of))))
            for n in range(pick.randint(1, 3))
        }
        kept = self.app.topic("in", key=str, value=int).filter(lambda v: v < 0 or v % 7)
        for name, (column, window, by) in self.tables.items():
            options = {"window": window, "emit": "close"} if window else {}
            table = self.app.table(kept, name=name, by=by, agg=fl.agg(n=column(int)), **options)
            out = self.app.topic(f"out-{name}", key=str, value=int)
            step = without_window if window else only_column
            self.app.stream(table, name=f"{name}-rows", to=out)(step)

    def __str__(self):
        return str(self.tables)

    def differences(self, read):
        for name, (column, window, by) in self.tables.items():
            got = [record for record in read(f"out-{name}") if record[1] in KEYS]
            got = got if window else {record[1]: record for record in got}.values()
            wanted = [
                (max(rows)[0], key, COLUMNS[column]([value for _, value in rows]))
                for (key, _), rows in self._groups(window, by).items()
            ]
            if sorted(got) != sorted(wanted):
                yield f"{name} has {sorted(got)}, not {sorted(wanted)}"

    def _groups(self, window, by):
        groups, last_sessions = defaultdict(list), {}
        for time, _, key, value in sorted(one for one in self.inputs if one[3] % 7):
            group, starts = by(value) if by else key, [0]
            if window is SESSIONS:
                start, end = last_sessions.get(group, (time, time))
                starts = [start if time - end <= window.gap_ms else time]
                last_sessions[group] = starts[0], time
            elif window:
                starts = range(window.first_start_of(time), time + 1, window.every_ms)
            for start in starts:
                groups[group, start].append((time, value))
        return groups

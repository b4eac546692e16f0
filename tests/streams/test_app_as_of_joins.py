"""Joins with `history=`: each record meets the version of its own time."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.state import budget


class Joined:
    def __init__(self, **options: Any) -> None:
        self.app = app = fl.App("shop")
        self.records = app.topic("records", value=str)
        self.rows = app.table("rows", value=str)
        self.out = app.topic("out", value=str)

        @app.join(self.records, self.rows, to=self.out, late="late", **options)
        def both(record: str, row: str | None) -> str:
            return f"{record}+{row}"

    def read(self, t: Any) -> list[str]:
        return [f"{record.value}@{record.timestamp}" for record in t.read(self.out)]


# KI/KStreamKTableJoinTest#shouldDelayJoinByGracePeriod
def test_records_wait_for_their_grace_and_meet_the_versions_that_came_meanwhile() -> None:
    joined = Joined(history="5m", grace=2)
    with joined.app.test() as t:
        for row, wanted in ("Y", ["X0+Y0@0", "X1+Y1@1"]), ("YY", ["X0+YY0@0", "X1+YY1@1"]):
            for n in range(4):
                t.send(joined.rows, f"{row}{n}", key=str(n), timestamp=0)
            for n in range(4):
                t.send(joined.records, f"X{n}", key=str(n), timestamp=n)
            assert joined.read(t) == wanted
        t.send(joined.records, "test", key="5", timestamp=7)
        assert joined.read(t) == ["X2+YY2@2", "X2+YY2@2", "X3+YY3@3", "X3+YY3@3"]


# IT/JoinGracePeriodDurabilityIntegrationTest
def test_waiting_records_survive_a_restart_and_are_released_when_idle() -> None:
    joined = Joined(history="1s", grace=5, idle_close="1m")
    with joined.app.test() as t:
        for n in range(1, 7):
            t.send(joined.rows, "v", key=f"k{n}", timestamp=0)
        for key, at in ("k1", 1), ("k2", 2), ("k3", 7), ("k4", 4), ("k5", 5):
            t.send(joined.records, key, key=key, timestamp=at)
        assert joined.read(t) == ["k1+v@1", "k2+v@2"]
        t.crash()
        t.restart(wipe_state=True)
        t.send(joined.records, "k6", key="k6", timestamp=20)
        assert joined.read(t) == ["k4+v@4", "k5+v@5", "k3+v@7"]
        t.advance("1m")
        assert joined.read(t) == ["k6+v@20"]


@dataclass
class Rate:
    euros: int
    since: int


@pytest.mark.parametrize("is_first_start", [True, False])
def test_a_backlog_behind_a_new_key_meets_the_versions_by_their_ts(is_first_start: bool) -> None:
    app = fl.App("shop")
    rates = app.table(app.topic("rates", value=Rate, ts="since"))
    orders = app.topic("orders", value=str)
    out = app.topic("out", value=int)

    @app.join(orders.by(lambda currency: currency, name="by"), rates, history=50, to=out)
    def convert(currency: str, rate: Rate) -> int:
        return rate.euros

    with app.test(partitions=3) as t:
        if not is_first_start:
            t.send(rates, Rate(-1, 0), key="USD")
        with t.backlog():
            for n in range(9):
                t.send(rates, Rate(n, 100 * n), key="USD")
                t.send(orders, "USD", timestamp=100 * n + 99)
        assert [record.value for record in t.read(out)] == list(range(9))
        changelog = {row.key: row.value for row in t.read_raw("shop-convert-changelog")}
        assert sum(key[:1] == b"v" for key, value in changelog.items() if key and value) == 1


@pytest.mark.thorough
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["record", "record", "row", "row", "delete"]),
            st.sampled_from(["a", "ab", None]),
            st.integers(0, 12),
        ),
        min_size=8,
    ),
    st.integers(0, 3),
    st.sampled_from(["inner", "left"]),
    st.sampled_from([0, 100]),
)
def test_it_equals_a_join_that_forgets_nothing(
    events: list[Any], grace: int, how: str, cached_rows: int
) -> None:
    joined = Joined(history=6, grace=grace, how=how)
    versions: dict[tuple[str, int], str | None] = {}
    waiting: list[tuple[int, int, str]] = []
    now = -1
    with pytest.MonkeyPatch.context() as patch, joined.app.test() as t:
        patch.setattr(budget, "ROWS_MAX", cached_rows)
        for n, (kind, key, jitter) in enumerate(events):
            at, value = n + jitter, None if kind == "delete" else str(n)
            t.send(
                joined.records if kind == "record" else joined.rows, value, key=key, timestamp=at
            )
            wanted, is_late = [], False
            if kind != "record":
                versions[key, at] = value
            elif key is None:
                wanted += [f"{n}+None@{at}"] * (how == "left")
            elif not (is_late := at < now - 6):
                waiting.append((at, n, key))
            now = max(now, at) if kind == "record" else now
            for due in sorted(one for one in waiting if one[0] + grace <= now):
                waiting.remove(due)
                earlier = [v for v in versions if v[0] == due[2] and v[1] <= due[0]]
                row = versions[max(earlier)] if earlier else None
                wanted += [f"{due[1]}+{row}@{due[0]}"] * (row is not None or how == "left")
            assert joined.read(t) == wanted
            assert len(t.read_raw("late")) == is_late


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"grace": "2s"}, "longer than"),
        ({"how": "outer"}, "no outer join"),
        ({"within": 1}, "no within="),
    ],
)
def test_options_that_do_not_fit_are_refused(options: Any, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        Joined(history="1s", **options)


def test_a_table_that_changes_once_per_commit_has_no_history() -> None:
    app = fl.App("shop")
    counts = app.table("rows", value=str).by(str, name="by", key=str).count(name="counts")
    with pytest.raises(ConfigError, match="counts, but they are computed only once per commit"):
        app.join(app.topic("records", value=str), counts.filter(bool), history="1s")

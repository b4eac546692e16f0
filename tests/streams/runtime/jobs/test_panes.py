"""Readers see whole windows where a store has panes, and changed code gives the panes up."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.windows.keys import NEW_ROWS

HOPS = fl.hopping("16s", every="2s")
CLICKS = [(key, 20_000 + 900 * n) for n, key in enumerate("abaabbabaaabbbab")]


@dataclass
class Count:
    n: int = 0


def total(left: int, right: int) -> int:
    return left + right


def clicks_app(hops=lambda app, clicks: clicks.count(name="hops", window=HOPS, emit="close")):
    app = fl.App("app", partitions=1)
    clicks, views = (app.topic(name, key=str, value=int) for name in ("clicks", "views"))
    app.join(clicks, views, within="1h", name="both")(total).to("pairs")
    tables = clicks.count(name="visits", window=fl.session("5s")), hops(app, clicks)
    for table, topic in zip(tables, ("visits-out", "hops-out"), strict=True):
        table.to(topic)
    return app, *tables


def send(t, clicks):
    for key, time_ms in clicks:
        t.send("clicks", time_ms, key=key, timestamp=time_ms)


def rows_of(table):
    return {fl.Windowed(key, one.start, one.end): one.value for key, one in table.local.scan()}


def new_rows(t):
    """The stores that have panes, packs or named sessions."""
    stores = (one for task in t._worker.running().values() for one in task.stores.items())
    is_new = {
        name: any(x.startswith((NEW_ROWS, b"\xff")) for x, _ in store.scan(b"", None))
        for name, store in stores
    }
    return {name for name in is_new if is_new[name]}


@pytest.mark.parametrize("snapshot", [False, True])
def test_a_feed_that_begins_among_open_windows_follows_the_table(snapshot):
    app, *tables = clicks_app()
    with app.test() as t, app.connect() as client:
        send(t, CLICKS[:6])
        views = [{} if snapshot else rows_of(one) for one in tables]
        feeds = [client.changes(one, snapshot=snapshot, timeout="60s") for one in tables]
        for click in [*CLICKS[6:], ("c", 200_000), None]:
            send(t, [click]) if click else t.forget("c")
            for table, view, feed in zip(tables, views, feeds, strict=True):
                while {x: n for x, n in view.items() if n} != rows_of(table):
                    window, count = next(feed)
                    view[window] = count


def test_a_count_with_panes_can_become_a_function_with_another_state():
    def with_function(app, clicks):
        @app.table(clicks, window=HOPS, emit="close")
        def hops(count: Count, _click: int) -> Count:
            return Count(count.n + 1)

        @hops.migrate
        def from_count(count: int) -> Count:
            return Count(count)

        return hops

    app, _, counts = clicks_app()
    with app.test() as t:
        send(t, CLICKS)
        expected = {window: Count(n) for window, n in rows_of(counts).items()}
    with app.test() as t:
        send(t, CLICKS[:8])
        assert new_rows(t) == {"both", "visits", "hops"}
        changed, _, hops = clicks_app(with_function)
        t.deploy(changed)
        assert "hops" not in new_rows(t)
        send(t, CLICKS[8:])
        assert rows_of(hops) == expected

"""When the layouts of format 5 begin and end, and that readers see no difference."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.runtime.format_gate import OLD_LAYOUTS
from flowlog.streams.windows.keys import NEW_ROWS
from tests.streams.runtime.jobs.small_steps import small_steps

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


def formats(admin):
    return {one.format for one in admin.positions("app").values()}


def new_rows(t):
    """The stores that have rows which 0.2.0 cannot read."""
    stores = (one for task in t._worker.running().values() for one in task.stores.items())
    is_new = {
        name: any(x.startswith((NEW_ROWS, b"\xff")) for x, _ in store.scan(b"", None))
        for name, store in stores
    }
    return {name for name in is_new if is_new[name]}


def results(switches, monkeypatch):
    """`switches`: for each part of the input, the value of `OLD_LAYOUTS`."""
    app, *tables = clicks_app()
    found = []
    with app.test() as t:
        for number, switch in enumerate(switches):
            monkeypatch.setenv(OLD_LAYOUTS, switch)
            t.deploy(app)
            send(t, CLICKS[4 * number : 4 * number + 4])
            t.restart(wipe_state=True)
            assert new_rows(t) == (set() if switch else {"both", "visits", "hops"})
            assert formats(t._worker.admin) == {2 if switch else 5}
            found += [list(table.local.scan()) for table in tables]
        t.send("views", 0, key="a", timestamp=100_000)
        return found, [t.read_raw(name) for name in ("pairs", "visits-out", "hops-out")]


def test_the_layouts_can_change_back_and_forth_with_the_same_results(monkeypatch):
    small_steps(monkeypatch)
    expected = results(["1"] * 4, monkeypatch)
    assert all(expected[1])
    assert results(["1", "", "1", ""], monkeypatch) == expected


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("switch", ["", "1"], ids=["new", "old"])
def test_a_feed_that_begins_among_open_windows_follows_the_table(switch, snapshot, monkeypatch):
    monkeypatch.setenv(OLD_LAYOUTS, switch)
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
        changed, _, hops = clicks_app(with_function)
        t.deploy(changed)
        assert "hops" not in new_rows(t)
        send(t, CLICKS[8:])
        assert rows_of(hops) == expected

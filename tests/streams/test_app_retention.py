"""A query never passes expired windows off as a time without records."""

import asyncio
import random
from dataclasses import dataclass
from datetime import datetime

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError

WINDOWS = {
    "tumbling": lambda kept: fl.tumbling(10, retention=kept),
    "hopping": lambda kept: fl.hopping(10, every=4, retention=kept),
    "sliding": lambda kept: fl.sliding(10, retention=kept),
    "session": lambda kept: fl.session(5, retention=kept),
    "custom": lambda kept: fl.custom_windows(
        lambda at: (at - at % 7, at - at % 7 + 7), longest=20, retention=kept
    ),
}


def counts(window):
    app = fl.App("shop")
    return app, app.topic("clicks", value=int).count(name="n", window=window)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", WINDOWS)
def test_an_answer_is_whole_from_the_time_that_it_names(kind):
    rng = random.Random(kind)
    (app, short), (other, whole) = counts(WINDOWS[kind](33)), counts(WINDOWS[kind]("1d"))
    outcomes = set()
    with app.test(partitions=2) as t, other.test(partitions=2) as u:
        for at in sorted(rng.sample(range(300), 60)):
            key = rng.choice("abc")
            t.send("clicks", 1, key=key, timestamp=at)
            u.send("clicks", 1, key=key, timestamp=at)
            since = rng.randint(max(1, at - 90), at + 1)
            until = since + rng.randint(1, 50)
            try:
                answer = asyncio.run(short.ask(key, since=since, until=until))
            except StateError as error:
                outcomes.add(error.code)
                continue
            outcomes.add(answer.complete_since is None)
            since = answer.complete_since or since
            assert since <= max(at + 1, 1)
            if since < until:
                wanted = u.windows(whole, key, since=since, until=until)
                assert t.windows(short, key, since=since, until=until) == wanted
    assert outcomes == {True, False, "WINDOWS_EXPIRED"}


def test_every_way_to_ask_says_so_and_an_open_range_stays_quiet(caplog):
    app, n = counts(fl.tumbling(10, retention=30))

    async def scan(**times):
        return [row async for row in n.scan(**times)]

    with app.test() as t:
        t.send("clicks", 1, key="a", timestamp=15)
        t.send("clicks", 1, key="a", timestamp=205)
        t.send("clicks", 1, key="a", timestamp=206)  # Its commit deletes the first window.
        for ask in (
            lambda **times: t.windows(n, "a", **times),
            lambda **times: list(n.local.scan(**times)),
            lambda **times: asyncio.run(n.windows("a", **times)),
            lambda **times: asyncio.run(scan(**times)),
        ):
            caplog.clear()
            assert len(ask()) == len(ask(since=180)) == 1
            assert ask(since=180, until=190) == []
            assert not caplog.text
            assert len(ask(since=179)) == 1
            assert "may be incomplete" in caplog.text
            with pytest.raises(StateError, match="past their retention"):
                ask(since=10, until=20)


@pytest.mark.parametrize("kind", WINDOWS)
def test_a_table_is_complete_until_its_first_window_expires(kind, caplog):
    app, n = counts(WINDOWS[kind](100))

    def complete_since():
        return asyncio.run(n.ask("a", since=1)).complete_since

    with app.test() as t:
        for at in 1000, 1003, 1030:  # The second one replaces the row of a session.
            t.send("clicks", 1, key="a", timestamp=at)
        for wipe_state in False, True:
            t.restart(wipe_state=wipe_state)
            assert complete_since() is None
            assert t.windows(n, "a", since=1) == t.windows(n, "a") != []
            assert t.windows(n, "a", since=1, until=500) == []
        assert "their retention" not in caplog.text
        for at in 1200, 1201:
            t.send("clicks", 1, key="a", timestamp=at)
        assert complete_since() > 1100
        for wipe_state in False, True:
            t.restart(wipe_state=wipe_state)
            assert complete_since() > 1100
            with pytest.raises(StateError, match="past their retention"):
                t.windows(n, "a", since=1, until=1050)


@dataclass
class Click:
    page: str
    at: datetime


@pytest.mark.thorough
def test_a_run_warns_only_if_windows_have_expired(tmp_path, caplog):
    (tmp_path / "clicks.csv").write_text(
        "page,at\na,2025-03-01T10:00:00Z\na,2025-03-01T11:00:00Z\n"
    )
    app = fl.App("shop")
    clicks = app.source("clicks", fl.io.files(str(tmp_path / "*.csv"), value=Click), ts="at")
    n = clicks.by("page").count(name="n", window=fl.tumbling("1h"))
    app.run_once(data_dir=tmp_path / "data")
    assert len(n.rows()) == 2
    assert "their retention" not in caplog.text

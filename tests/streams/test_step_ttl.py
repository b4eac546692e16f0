"""`@app.stream(..., ttl=)`."""

import random

import pytest

import flowlog as fl
from flowlog.errors import ConfigError

TTL_MS = 100


def counting_app():
    app = fl.App("ttl")
    words = app.topic("words", key=str, value=str)

    @app.stream(words, ttl="100ms", to="out")
    def seen(word: str, count: fl.State[int], items: fl.StateMap[str, int]) -> str:
        count.value = (count.value or 0) + 1
        if word.startswith("-"):
            items.pop(word[1:], None)
        elif word != "read":
            items[word] = 1
        return f"{count.value} {','.join(items)}"

    return app, words


def live_rows(t, topic, rows):
    """Apply the changelog's new records to `rows`, and count what is left."""
    rows.update({r.key: r.value for r in t.read_raw(topic) if r.timestamp > 0})
    return sum(value is not None for value in rows.values())


@pytest.mark.parametrize("seed", range(6))
def test_state_and_entries_expire_as_in_a_model_wherever_the_commits_are(seed):
    (app, words), pick = counting_app(), random.Random(seed)
    counts, entries, expected, now_ms = {}, {}, [], 1_000
    state_rows, entry_rows = {}, {}
    with app.test() as t:
        for _ in range(15):
            with t.one_commit():
                for _ in range(pick.randint(1, 6)):
                    now_ms += pick.choice([0, 1, 10, 25, 50, 100])
                    key, word = pick.choice("ab"), pick.choice(["x", "y", "z", "-x", "read"])
                    t.send(words, word, key=key, timestamp=now_ms)
                    counts = {k: v for k, v in counts.items() if v[1] + TTL_MS >= now_ms}
                    entries = {k: at for k, at in entries.items() if at + TTL_MS >= now_ms}
                    counts[key] = counts.get(key, (0,))[0] + 1, now_ms
                    if word == "-x":
                        entries.pop((key, "x"), None)
                    elif word != "read":
                        entries[key, word] = now_ms
                    own = sorted(word for owner, word in entries if owner == key)
                    expected.append(f"{counts[key][0]} {','.join(own)}")
            assert live_rows(t, "ttl-seen-changelog", state_rows) == len(counts)
            assert live_rows(t, "ttl-seen-items-changelog", entry_rows) == len(entries)
            if pick.random() < 0.3:
                t.restart(wipe_state=pick.random() < 0.5)
        assert [record.value for record in t.read("out")] == expected


def test_expired_keys_leave_the_stores():
    app, words = counting_app()
    with app.test() as t:
        for key in "abc":
            t.send(words, "x", key=key, timestamp=1_000)
        t.send(words, "x", key="d", timestamp=1_101)
        (task,) = t._worker.running().values()
        assert [len(list(store.scan(b"", None))) for store in task.stores.values()] == [1, 1]


@pytest.mark.parametrize(("changes", "last"), [(False, "None"), (True, "[0, 0, 0]")])
def test_a_timer_keeps_a_state_only_by_changing_it(changes, last):
    app = fl.App("ttl")
    words = app.topic("words", key=str, value=str)

    @app.stream(words, ttl="100ms", to="out")
    def watch(word: str, state: fl.State[list[int]], ctx: fl.Ctx) -> str | None:
        if word == "start":
            state.value = []
            ctx.timer("look", after="40ms", every="40ms")
        return None

    @watch.on_timer("look")
    def look(state: fl.State[list[int]]) -> str:
        if changes:
            state.value.append(0)
        return str(state.value)

    with app.test() as t:
        t.send(words, "start", key="a", timestamp=1_000)
        for at_ms in 1_040, 1_080, 1_120:
            t.send(words, "time", key="b", timestamp=at_ms)
        assert t.read("out")[-1].value == last


def test_a_record_that_fails_does_not_keep_the_state():
    app = fl.App("ttl", on_error="skip")
    numbers = app.topic("numbers", key=str, value=int)

    @app.stream(numbers, ttl="100ms", to="out")
    def total(number: int, state: fl.State[int]) -> int:
        state.value = (state.value or 0) + 10 // number
        return state.value

    with app.test() as t:
        for number, at_ms in (1, 1_000), (0, 1_090), (2, 1_150):
            t.send(numbers, number, key="a", timestamp=at_ms)
        assert [record.value for record in t.read("out")] == [10, 5]


def test_mistakes_are_reported_at_the_declaration():
    app, words = counting_app()

    def plain(word: str) -> str:
        return word

    def stateful(word: str, state: fl.State[int]) -> str:
        return word

    with pytest.raises(ConfigError, match="has no state"):
        app.stream(words, ttl="1d")(plain)
    with pytest.raises(ConfigError, match="expire at once"):
        app.stream(words, ttl=0)(stateful)
    with pytest.raises(ConfigError, match="soon"):
        app.stream(words, ttl="soon")(stateful)


@pytest.mark.thorough
def test_the_results_survive_faults():
    app, words = counting_app()

    def inputs(t):
        for n in range(8):
            t.send(words, "xyz"[n % 3], key="aab"[n % 3], timestamp=t.now_ms + 45 * n)

    fl.testing.check(app, inputs, runs=2)

"""`erasable=True`: events are encrypted, and `forget` destroys the key's secret."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.streams.simulation import commands


@dataclass
class Say:
    text: str


@dataclass
class Said:
    text: str


def diary(name="diary", *, erasable=True, backfill=False, version=1):
    app = fl.App(name, version=version, partitions=2)
    notes = app.aggregate("notes", state=str, erasable=erasable)

    @notes.command
    def say(state: str, command: Say) -> Said:
        return Said(command.text)

    @notes.event
    def said(state: str, event: Said) -> str:
        return state + event.text

    counts = notes.events.count(name="counts")
    added = notes.events.count(name="added", backfill=True) if backfill else None
    return SimpleNamespace(app=app, notes=notes, counts=counts, added=added)


def reset(t, app):
    t.crash()
    commands.reset(app)(t._worker.admin)
    t.restart(wipe_state=True)


def texts(t, one, key):
    return [entry.event.text for entry in t.history(one.notes, key)]


def test_an_erased_key_starts_anew_and_stays_so_in_backfills_and_resets():
    one = diary()
    with one.app.test(partitions=2) as t:
        for key in "ada", "bob":
            t.execute(one.notes, key, Say("private"), id="first")
            t.execute(one.notes, key, Say("!"))
        assert [b"private" in x.value for x in t.read_raw("diary-notes-events")] == [False] * 4
        for text in "second", "third":
            t.forget("ada", tables=[one.notes])
            assert (t.state(one.notes, "ada"), texts(t, one, "ada")) == ("", [])
            outcome = t.execute(one.notes, "ada", Say(text), id="first", expected_version=0)
            assert (outcome.state, outcome.is_repeated) == (text, False)
        secrets = {x.key: x.value for x in t.read_raw("diary-notes-secrets")}
        assert [len(value) for key, value in secrets.items() if b"ada" in key] == [0, 0, 32]

        t.deploy((one := diary(backfill=True)).app)
        assert dict(t.table(one.added).items()) == {"ada": 1, "bob": 2}
        reset(t, one.app)
        assert dict(t.table(one.counts).items()) == {"ada": 1, "bob": 2}
        assert t.execute(one.notes, "ada", Say("x"), id="first").events == [Said("third")]
        t.execute(one.notes, "bob", Say("?"))
        assert (texts(t, one, "ada"), texts(t, one, "bob")) == (["third"], ["private", "!", "?"])


def test_a_lost_secret_is_an_error_until_its_key_is_given_up():
    one = diary()
    with one.app.test() as t:
        for key in "ada", "bob":
            t.execute(one.notes, key, Say("hello"))
        t.send_raw("diary-notes-secrets", None, key=b"0:ada")
        for read in lambda: texts(t, one, "ada"), lambda: reset(t, one.app):
            with pytest.raises(FlowlogError, match="lacks the secret of key b'ada'"):
                read()
        t.crash()
        with pytest.raises(FlowlogError, match="has crashed"):
            t.forget("ada")
        t.restart()
        assert dict(t.table(one.counts).items()) == {"bob": 1}


def test_a_wrong_secret_is_an_error():
    one = diary()
    with one.app.test() as t:
        t.execute(one.notes, "ada", Say("hello"))
        t.send_raw("diary-notes-secrets", bytes(32), key=b"0:ada")
        with pytest.raises(FlowlogError, match="cannot be decrypted"):
            texts(t, one, "ada")


def test_an_aggregate_can_become_erasable_but_not_the_reverse():
    one = diary(erasable=False)
    with one.app.test() as t:
        for key in "ada", "bob":
            t.execute(one.notes, key, Say("plain"))
        with pytest.raises(FlowlogError, match="notes is not erasable"):
            t.forget("ada")
        with pytest.raises(FlowlogError, match="run notes without erasable=True"):
            commands.forget(diary().app, "ada")(t._worker.admin)
        t.deploy((one := diary()).app)
        t.execute(one.notes, "bob", Say("sealed"))
        assert any("are not encrypted" in step.detail for step in t.forget("ada"))
        reset(t, one.app)
        assert (texts(t, one, "ada"), texts(t, one, "bob")) == ([], ["plain", "sealed"])
        assert dict(t.table(one.counts).items()) == {"bob": 2}
        with pytest.raises(FlowlogError, match="erasable=True"):
            t.deploy(diary(erasable=False).app)

"""The metadata of events, the `fl.Ctx` of handlers, and `events_of`."""

import asyncio
import json
import os
from dataclasses import dataclass
from enum import StrEnum
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import TopologyError
from flowlog.streams.operators.event_sourcing import sealed_events
from flowlog.streams.topology.identity.checksums import code_checksums
from flowlog.streams.topology.identity.step_digests import StepDigests
from flowlog.streams.topology.identity.table_code import edited_names, table_checksums
from tests.streams.test_erasable_aggregates import reset

ADA = {"user": "Ada Lovelace", "city": "Zürich"}
COMMANDS, EVENTS, OUTCOMES = (f"wiki-pages-{role}" for role in ("commands", "events", "outcomes"))
METADATA = "flowlog.metadata"


@dataclass
class Edit:
    text: str


@dataclass
class Edited:
    text: str


@dataclass
class Linked:
    target: str


@dataclass
class Cleared:
    pass


@dataclass
class Changed:
    words: str


def wiki(*, erasable=False):
    """A page's state has what the event handler has learnt of each edit."""
    app = fl.App("wiki", partitions=2, on_error=fl.dlq())
    pages = app.aggregate("pages", state=list[str], erasable=erasable)
    states = pages.states  # Before the handlers.

    @pages.command
    def edit(lines: list[str], command: Edit, ctx: fl.Ctx) -> list[Edited | Linked | Cleared]:
        if ctx.metadata.get("user") == "troll":
            raise fl.Reject(f"{ctx.key} is locked at {ctx.timestamp}")
        if command.text.startswith(">"):
            return [Edited(command.text), Linked(command.text[1:])]
        return [Edited(command.text) if command.text else Cleared()]

    @pages.event
    def edited(lines: list[str], event: Edited, ctx: fl.Ctx) -> list[str]:
        return [*lines, f"{ctx.key} {ctx.timestamp} {ctx.metadata.pop('user', '-')}"]

    @pages.event
    def others(lines: list[str], event: Linked | Cleared) -> list[str]:
        return lines

    @pages.upcast
    def from_changed(old: Changed) -> Edited:
        return Edited(old.words)

    return SimpleNamespace(app=app, pages=pages, states=states)


def add_log(made, name, **options):
    """A projection with all that its `fl.Ctx` says of each event."""

    def log(seen: list[str], event, ctx: fl.Ctx) -> list[str]:
        return [*seen, repr((ctx.metadata, ctx.event_id, ctx.causation_id, ctx.correlation_id))]

    return made.app.table(made.pages.events, name=name, **options)(log)


def logged(history):
    return [
        repr((entry.metadata, entry.event_id, entry.causation_id, entry.correlation_id))
        for entry in history
    ]


def topics_with(t, text):
    """The topics in which the text is readable."""
    cluster = t._worker.cluster
    return {
        topic
        for topic in cluster.topics
        for message in cluster.read(topic)
        if text in repr((message.value(), message.headers()))
    }


@pytest.mark.parametrize("erasable", [False, True])
def test_the_history_and_every_run_of_a_projection_show_the_same_metadata_and_ids(erasable):
    def version(*, adds_table=False):
        made = wiki(erasable=erasable)
        made.logs = [add_log(made, "log"), add_log(made, "regrouped", by=lambda _: "home")]
        made.logs += [add_log(made, "added", backfill=True)] if adds_table else []
        return made

    made = version()
    with made.app.test(partitions=2) as t:
        t.execute(made.pages, "home", Edit(">about"), metadata=ADA)
        asyncio.run(made.pages.execute("home", Edit("b"), metadata={"user": "bob"}))
        t.execute(made.pages, "home", Edit("c"))
        history = t.history(made.pages, "home")
        assert [entry.metadata for entry in history] == [ADA, ADA, {"user": "bob"}, {}]
        assert len({entry.event_id for entry in history}) == 4
        assert history[1].correlation_id == history[0].event_id
        t.deploy((made := version(adds_table=True)).app)
        assert [t.table(log)["home"] for log in made.logs] == [logged(history)] * 3
        reset(t, made.app)
        assert [t.table(log)["home"] for log in made.logs] == [logged(history)] * 3


@pytest.mark.parametrize("erasable", [False, True])
def test_an_event_handler_learns_the_same_wherever_it_runs(erasable):
    made = wiki(erasable=erasable)
    with made.app.test() as t:
        start_ms = t.now_ms
        t.execute(made.pages, "home", Edit("a"), metadata=ADA)
        t.advance("1s")
        outcome = t.execute(made.pages, "home", Edit("b"))
        lines = [f"home {start_ms} Ada Lovelace", f"home {start_ms + 1000} -"]
        assert outcome.state == lines
        for _ in "live", "replayed":
            assert t.state(made.pages, "home") == t.table(made.states)["home"] == lines
            assert t.state(made.pages, "home", version=2) == lines
            assert t.state(made.pages, "home", at=start_ms) == lines[:1]
            t.advance("1h")
            reset(t, made.app)


def test_a_command_handler_learns_its_key_time_and_metadata():
    made = wiki()
    with made.app.test() as t, pytest.raises(fl.Reject, match=f"home is locked at {t.now_ms}"):
        t.execute(made.pages, "home", Edit("a"), metadata={"user": "troll"})


@pytest.mark.parametrize("name", ["send", "execute", "timer", "id", "offset", "headers"])
def test_a_handler_is_refused_what_a_replay_would_not_repeat(name):
    made = wiki()

    @made.pages.command
    def link(lines: list[str], command: Linked, ctx: fl.Ctx) -> None:
        getattr(ctx, name)

    with made.app.test() as t, pytest.raises(fl.CommandError, match=f"handler has no ctx.{name},"):
        t.execute(made.pages, "home", Linked("a"))


def test_a_repeated_command_keeps_the_first_metadata():
    made = wiki()
    with made.app.test() as t:
        for user in "ada", "bob":
            t.execute(made.pages, "home", Edit("a"), id="x", metadata={"user": user})
        assert [entry.metadata for entry in t.history(made.pages, "home")] == [{"user": "ada"}]


@pytest.mark.parametrize("passes_on", [False, True])
def test_a_process_manager_passes_metadata_on_only_if_it_says_so(passes_on):
    made = wiki(erasable=True)

    @made.app.stream(made.pages.events_of(Linked))
    def follow(event: Linked, ctx: fl.Ctx) -> None:
        metadata = ctx.metadata if passes_on else None
        ctx.execute(made.pages, event.target, Edit("linked"), metadata=metadata)

    with made.app.test() as t:
        t.execute(made.pages, "home", Edit(">about"), metadata=ADA)
        (first, cause), [effect] = (t.history(made.pages, key) for key in ("home", "about"))
    assert effect.metadata == (ADA if passes_on else {})
    assert (effect.causation_id, effect.correlation_id) == (cause.event_id, first.event_id)


@pytest.mark.parametrize("erasable", [False, True])
def test_only_commands_hold_the_plain_metadata_of_an_erasable_aggregate(erasable):
    made = wiki(erasable=erasable)
    made.pages.events.map(lambda _: 1, value=int).to("edit-ticks")
    with made.app.test() as t:
        t.execute(made.pages, "home", Edit("a"), id="x", metadata={"address": "10.1.2.3"})
        plain = {COMMANDS} if erasable else {COMMANDS, EVENTS, "edit-ticks"}
        assert topics_with(t, "10.1.2.3") == plain
        assert "flowlog.event-id" in dict(t.read_raw("edit-ticks")[0].headers)


def test_the_metadata_of_an_erased_key_is_gone_from_replays_and_dead_letters():
    made = wiki(erasable=True)
    log = add_log(made, "log")
    users = []

    @made.app.stream(made.pages.events)
    def notify(event, ctx: fl.Ctx) -> None:
        if not users:
            raise ConnectionError
        users.append(ctx.metadata["user"])

    with made.app.test() as t:
        for key in "ada", "bob":
            t.execute(made.pages, key, Edit("a"), metadata={"user": key})
        t.forget("ada")
        users.append("up")
        t.replay(*t.dead_letters())
        reset(t, made.app)
        assert (users, t.history(made.pages, "ada")) == (["up", "bob"], [])
        assert dict(t.table(log).items()) == {"bob": logged(t.history(made.pages, "bob"))}


def test_encrypted_metadata_fits_no_other_event():
    def seal(version):
        headers = [("flowlog.version", b"%d" % version), (METADATA, b"{}")]
        return sealed_events.seal(bytes(32), os.urandom, b"home", version, b"event", headers)

    (event, [version, metadata]), (_, [_, other]) = seal(1), seal(2)
    plain = sealed_events.unseal(bytes(32), b"home", event, [version, metadata])
    assert plain == (b"event", [version, (METADATA, b"{}")])
    for wrong in other, (metadata[0], event):
        with pytest.raises(FlowlogError, match="cannot be decrypted"):
            sealed_events.unseal(bytes(32), b"home", event, [version, wrong])


class Role(StrEnum):
    ADMIN = "admin"


def test_subclasses_of_str_are_texts_and_the_limit_counts_json():
    made = wiki()
    with made.app.test() as t:
        given = [{Role.ADMIN: Role.ADMIN}, {"a": "x" * 7992}, {}]
        for metadata in given:
            t.execute(made.pages, "home", Edit("a"), metadata=metadata)
        assert [entry.metadata for entry in t.history(made.pages, "home")] == given


@pytest.mark.parametrize(
    ("metadata", "said"),
    [
        ("ada", "takes a dict of texts, not str"),
        ({"user": 42}, r"value of metadata\['user'\] must be a str, not int"),
        ({1: "ada"}, r"name of metadata\[1\] must be a str, not int"),
        ({"user": "\ud800"}, "surrogates"),
        ({"a": "x" * 7993}, "takes 8001 bytes as JSON, and may take 8000"),
    ],
)
def test_wrong_metadata_sends_nothing(metadata, said):
    made = wiki()
    with made.app.test() as t:
        with pytest.raises(fl.CommandError, match=said):
            t.execute(made.pages, "home", Edit("a"), metadata=metadata)
        assert t.read_raw(COMMANDS) == []


@pytest.mark.parametrize(
    ("header", "stored"),
    [
        (b' {"user": "ada"} ', [{"user": "ada"}]),
        (None, [{}]),
        (b"ada", []),
        (b"null", []),
        (b'{"user": 42}', []),
        (b'{"user": "\xff"}', []),
        pytest.param(b'{"user": %s}' % (b"[" * 7000), [], id="deep"),
        pytest.param(b'{"user": "%s"}' % (b"x" * 8000), [], id="large"),
    ],
)
def test_another_client_sets_the_header_and_a_malformed_one_is_invalid(header, stored):
    made = wiki()
    with made.app.test() as t:
        command = b'{"type":"Edit","text":"a"}'
        t.send_raw(COMMANDS, command, key=b"home", headers=[(METADATA, header)])
        [outcome] = t.read_raw(OUTCOMES)
        assert json.loads(outcome.value)["status"] == ("accepted" if stored else "invalid")
        assert [entry.metadata for entry in t.history(made.pages, "home")] == stored


def test_another_app_gets_an_error_for_encrypted_metadata():
    made = wiki(erasable=True)
    with made.app.test() as t:
        t.execute(made.pages, "home", Edit("a"), metadata=ADA)
        [record] = t.read_raw(EVENTS)
    app = fl.App("audit")

    @app.stream(app.topic(EVENTS, value=bytes))
    def audit(event: bytes, ctx: fl.Ctx) -> str:
        return ctx.metadata.get("user", "nobody")

    with app.test() as t, pytest.raises(FlowlogError, match="the metadata is encrypted"):
        t.send_raw(EVENTS, record.value, key=record.key, headers=record.headers)


def test_events_of_passes_on_its_classes_after_upcasts_also_in_a_backfill():
    def version(*, backfill):
        made = wiki()
        edits = made.pages.events_of(Edited)

        def texts(text: str, event: Edited) -> str:
            return text + event.text

        made.texts = made.app.table(edits, name="texts")(texts)
        if backfill:
            made.texts = made.app.table(edits, name="added", backfill=True)(texts)
        made.rest = made.pages.events_of(Linked, Cleared).count(name="rest")
        made.links = made.pages.events_of(Linked).by("target").count(name="links")
        made.latest = made.pages.events_of(Linked).to("links").to_table(name="latest")
        return made

    made = version(backfill=False)
    with made.app.test(partitions=1) as t:
        old = b'{"type":"Changed","words":"old"}'
        t.send_raw(EVENTS, old, key=b"home", headers=[("flowlog.version", b"1")])
        for text in ">about", "", "!":
            t.execute(made.pages, "home", Edit(text))
        assert (t.table(made.texts)["home"], t.table(made.rest)["home"]) == ("old>about!", 2)
        assert dict(t.table(made.links).items()) == {"about": 1}
        assert t.table(made.latest)["home"] == Linked("about")
        [link] = t.read_raw("links")
        assert json.loads(link.value) == {"type": "Linked", "target": "about"}
        t.deploy((made := version(backfill=True)).app)
        assert t.table(made.texts)["home"] == "old>about!"
        assert t.dead_letters() == []


def test_a_view_reads_a_step_behind_events_of():
    made = wiki()

    @made.app.stream(made.pages.events_of(Linked))
    def links(event: Linked) -> Linked:
        return event

    query = "select target, count(*) as n from links group by target"
    view = made.app.view("linked", query)
    with made.app.test() as t:
        for text in ">about", "", ">about":
            t.execute(made.pages, "home", Edit(text))
        assert [row for _, row in t.table(view).items()] == [{"target": "about", "n": 2}]


def test_a_change_of_the_classes_is_an_edit():
    def checksums(*classes):
        made = wiki()
        made.pages.events_of(*classes).count(name="counts")
        topology = made.app.topology()
        [part] = topology.sub_topologies
        used = table_checksums(topology)["counts"].used_code
        return used, code_checksums(part)["counts"], StepDigests(topology).parts

    before, other = checksums(Edited, Linked), checksums(Edited, Cleared)
    assert checksums(Linked, Edited) == before
    assert edited_names(before[0], other[0])
    assert (before[1] != other[1], before[2] != other[2]) == (True, True)


@pytest.mark.parametrize(
    ("classes", "error", "said"),
    [
        ((), ConfigError, "one or more classes"),
        ((Edited | Linked,), ConfigError, "with commas"),
        ((Edit,), TopologyError, "no event of pages has the class Edit"),
        ((Edited, Changed), TopologyError, "the class that its upcast returns"),
    ],
)
def test_events_of_refuses_what_no_event_can_be(classes, error, said):
    made = wiki()

    def declare():
        made.pages.events_of(*classes).count(name="counts")
        made.app.topology()

    with pytest.raises(error, match=said):
        declare()


def test_an_annotation_alone_still_selects_no_events():
    made = wiki()

    def texts(text: str, event: Edited) -> str:
        return text + event.text

    for events in made.pages.events, made.pages.events_of(Linked):
        with pytest.raises(TopologyError, match="takes event: Edited"):
            made.app.table(events)(texts)

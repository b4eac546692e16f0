"""Web console API. An app's dead letters: list, replay and drop, as `flowlog dlq` does.

A *dead letter* is a failed record that is kept in a topic. A *replay* gives it to its step again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Annotated, Any, Final

from msgspec import Meta

from flowlog.acls import Operation, Resource
from flowlog.base.text_values import plural
from flowlog.client.access.people import NeededRight
from flowlog.client.offsets import Partition, offset_ranges
from flowlog.errors import FlowlogError
from flowlog.streams.activity.report import Graph
from flowlog.streams.activity.rights import grant_dlq_command
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.stored.dead_letters import Letter, select
from flowlog.streams.topology.graph.names import dlq_topic, replay_topic
from flowlog.streams.transports.direct.transport import admin_of

from ..context import Context
from ..endpoints import Change, Count, Limit, Name, paged

OFFSETS_MAX: Final = 50_000
"""A letter's state is known only when all are read, and they must fit into memory."""
REPLAY_WAIT_S: Final = 5.0

Ids = Annotated[tuple[Name, ...], Meta(min_length=1, max_length=500)]


def read_rule(given: Mapping[str, Any]) -> NeededRight:
    """`_letters_of` checks the rights on the topics."""
    app = given["app"]
    return NeededRight(Operation.DESCRIBE, Resource.GROUP, app, command=grant_dlq_command(app))


def change_rule(given: Mapping[str, Any]) -> NeededRight:
    grant = grant_dlq_command(given["app"], may_replay=True)
    return NeededRight(Operation.WRITE, Resource.TOPIC, replay_topic(given["app"]), command=grant)


def list_letters(
    context: Context, app: Name, settled: bool = False, offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    """A page of letters, newest first. `settled`: also those that were replayed or dropped."""
    graph = _graph_of(context, app)
    letters = _letters_of(context, app, graph).read()[::-1]
    wanted = [letter for letter in letters if settled or not letter.is_settled]
    shown, page = paged(wanted, offset, limit)
    rows = [
        {
            **_plan_row(letter),
            "note": letter.note,
            "origin": letter.origin,
            "can_replay": not (letter.is_settled or letter.obstacle),
            "is_settled": letter.is_settled,
            "traceback": letter.field("stacktrace"),
            "record": context.decoder.document(letter.record),
        }
        for letter in shown
    ]
    return {
        "letters": rows,
        "knows_topics": bool(graph.topics),
        "hidden": len(letters) - len(wanted),
        "open_by_step": Counter(
            letter.step for letter in letters if not letter.is_settled
        ).most_common(),
        **page,
    }


def replay(context: Context, app: Name, ids: Ids) -> Change:
    store, letters = _chosen(context, app, ids)
    if blocked := next((letter for letter in letters if letter.obstacle), None):
        message = f"{blocked.id} cannot be replayed: {blocked.obstacle}"
        raise FlowlogError(message, code="LETTER_NOT_REPLAYED")

    def apply() -> str:
        wait_s = REPLAY_WAIT_S if store.has_workers(app, letters) else 0.0
        return _outcome(store.replay(letters, wait_s))

    summary = (
        f"This gives {_count(letters)} to the step that failed, once."
        " A record that fails again becomes a new letter."
    )
    command = _command(context, "replay", store, letters)
    return Change(summary, command, apply, [_plan_row(letter) for letter in letters])


def drop(context: Context, app: Name, ids: Ids) -> Change:
    store, letters = _chosen(context, app, ids)

    def apply() -> str:
        store.ask(letters, "dropped")
        return _outcome(store.outcomes(letters))

    summary = f"This drops {_count(letters)} for good. A dropped letter cannot be replayed."
    command = _command(context, "drop", store, letters)
    return Change(summary, command, apply, [_plan_row(letter) for letter in letters])


def _graph_of(context: Context, app: str) -> Graph:
    return context.activities.read(context.activities.group_of(context.sampler.latest(), app)).graph


def _letters_of(context: Context, app: str, graph: Graph) -> AppLetters:
    """Only a running worker can name a dead-letter topic other than `<app>-dlq`."""
    known = context.catalog.recent().topics
    named = {
        dlq_topic(app),
        *(graph_topic.name for graph_topic in graph.topics if graph_topic.role == "dead_letters"),
    }
    grant = grant_dlq_command(app, named)
    for topic in sorted({*named, replay_topic(app)}):  # A hidden topic would look like no letters.
        context.actor.require(NeededRight(Operation.READ, Resource.TOPIC, topic, command=grant))
    store = AppLetters(admin_of(context.cluster), app, None, named & known.keys())
    parts = [Partition(t, state.partition) for t in store.topics for state in known.get(t, ())]
    count = sum(offsets.record_count for offsets in offset_ranges(context.cluster, parts).values())
    if count > OFFSETS_MAX:
        raise FlowlogError(
            f"{app} has up to {count:,} dead letters; the console lists {OFFSETS_MAX:,} at most",
            code="TOO_MANY_LETTERS",
            hint="search the dead-letter topic, or use the command line",
            try_command=_command(context, "list", store, []),
        )
    return store


def _chosen(context: Context, app: str, ids: tuple[str, ...]) -> tuple[AppLetters, list[Letter]]:
    store = _letters_of(context, app, _graph_of(context, app))
    letters = select(store.read(), ids)
    if done := next((letter for letter in letters if letter.is_settled), None):
        raise FlowlogError(f"{done.id} is already {done.state}", code="PLAN_OUTDATED")
    return store, letters


def _command(context: Context, verb: str, store: AppLetters, letters: list[Letter]) -> str:
    topics = [] if store.topics == [dlq_topic(store.app)] else store.topics
    options = [word for topic in topics for word in ("--topic", topic)]
    return context.command(
        f"dlq {verb}", store.app, *(letter.id for letter in letters), options=options
    )


def _plan_row(letter: Letter) -> dict[str, str]:
    return {"id": letter.id, "state": letter.state, "step": letter.step, "error": letter.error}


def _count(letters: list[Letter]) -> str:
    return plural(len(letters), "dead letter")


def _outcome(letters: list[Letter]) -> str:
    """As in "2 dead letters replayed; 1 dead letter waiting for a worker."."""
    words = {"waiting": "waiting for a worker", "refused": "refused by a worker"}
    states = sorted({letter.state for letter in letters})
    counts = (
        _count([counted for counted in letters if counted.state == state]) for state in states
    )
    return "; ".join(f"{n} {words.get(s, s)}" for n, s in zip(counts, states, strict=True)) + "."

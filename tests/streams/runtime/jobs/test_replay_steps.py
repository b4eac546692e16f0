"""Which letters a task is given, and what it says of a letter that it cannot replay."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from unittest.mock import Mock

import pytest
from msgspec.structs import replace as changed

import flowlog as fl
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.runtime.jobs.job import Need
from flowlog.streams.runtime.jobs.replay import READ_S, ReplayHold, ReplayJob
from flowlog.streams.runtime.jobs.replayer import place_of
from flowlog.streams.stored.dead_letters import INPUT_HEADER, SinkRecord
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.versions import DeferredRecord, Versions
from flowlog.streams.topology.graph.names import replay_topic
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from tests.streams.control.bench import letter as make_letter
from tests.streams.runtime.jobs.bench import always, away, job_of, never, set_role
from tests.streams.runtime.small_apps import FIRST, SECOND
from tests.streams.simulation.shop import Target
from tests.streams.spying import spy


class Failing:
    """Three records have failed in the step `checked` of the first task."""

    def __init__(self, start, more=lambda app, checked, numbers: None):
        self.is_broken, self.calls = True, []
        app = fl.App("app", on_error=fl.dlq())

        numbers = app.topic("in", key=str, value=int)

        @app.stream(numbers)
        def checked(number: int) -> int:
            assert not self.is_broken
            self.calls.append(number)
            return number

        checked.to(Target(None), name="copy")
        more(app, checked, numbers)
        self.run = run = start(app, FIRST, SECOND)
        run.step({FIRST: 3}, after_s=1)
        self.job, self.hold = job_of(run, ReplayJob), run.task.holds.of(ReplayHold)
        self.holds = [task.holds.of(ReplayHold) for task in run.tasks.values()]
        self.store = AppLetters(run.session.context.admin, "app", None)
        self.letters, self.is_broken = self.store.read(), False

    def ask(self, *letters):
        self.store.ask(letters, "waiting")
        self.job.catch_up(list(self.run.cluster.topics))

    def due(self, holds=None):
        found = self.job.poll(self.holds if holds is None else holds)
        return {one.task.partition: [name for name, _, _ in one.due] for one in found}

    def outcome(self, letter):
        self.ask(letter)
        for hold in self.job.poll(self.holds):
            self.job.step(hold, never)
        self.run.session.committer.commit()
        [found] = self.store.outcomes([letter])
        return found.state, found.note


def edited(letter, **fields):
    return letter.with_fields(input=changed(letter.input, **fields))


def early(letter):
    """As an early release wrote it."""
    headers = tuple(one for one in letter.record.headers if one[0] != INPUT_HEADER)
    return replace(letter, record=replace(letter.record, headers=headers))


def test_a_task_replays_its_letters_in_steps_and_each_once(start):
    app = Failing(start)
    assert app.job.poll(app.holds) == ()
    app.ask(*app.letters)
    names = [one.identity for one in app.letters]
    assert (app.due(), app.job.need(app.hold)) == ({0: names}, Need.TURN)
    assert (app.job.step(app.hold, always), app.run.task.is_dirty) == (True, True)
    assert app.due() == {0: names[1:]}
    app.job.step(app.hold, never)
    assert (app.due(), app.calls) == ({}, [1, 1, 1])


def test_a_step_ends_when_its_task_has_to_wait(start):
    app = Failing(start)
    app.ask(*app.letters)
    app.due()
    app.run.task.lifecycle.miss_commit()
    app.job.step(app.hold, never)
    assert app.calls == [1]


def test_a_task_that_is_not_loaded_or_has_no_offset_replays_nothing(start):
    app = Failing(start)
    app.ask(*app.letters)
    app.run.task.progress.is_loaded = False
    app.run.task.next_offsets.clear()
    assert (app.due(), app.job.need(app.hold)) == ({}, None)


@pytest.mark.parametrize("role", [{"is_live": False}, {"drain_request": 3}])
def test_only_a_live_version_that_may_write_replays(start, monkeypatch, role):
    app = Failing(start)
    app.ask(*app.letters)
    set_role(app.run, monkeypatch, **role)
    assert app.due() == {}


def test_a_new_task_waits_until_the_log_is_read_to_its_end(start):
    app = Failing(start)
    app.ask(app.letters[0])
    new = app.job.join(app.run.task, TaskPosition())
    assert app.due([new]) == {}
    end = app.run.hide((app.job._log.part.topic, 0))
    app.ask()
    assert app.due([new]) == {}
    end(is_aborted=True)
    asked = spy(app.run.session.context.quick_admin, "end_offsets")
    app.ask()
    app.ask()
    assert (list(app.due([new])), asked.called) == ([0], False)


def test_a_log_that_was_replaced_is_read_to_its_end_again(start):
    app = Failing(start)
    app.ask(app.letters[0])
    app.run.cluster.delete_topic(app.job._log.part.topic)
    app.run.session.context.quick_admin.end_offsets = Mock(
        side_effect=lambda parts: dict.fromkeys(parts, 9)
    )
    app.ask(app.letters[1])
    assert app.due() == {}


def test_the_log_is_followed_at_once_while_it_grows_and_slowly_after_an_error(start):
    app = Failing(start)
    app.ask(app.letters[0])
    pauses = app.job._follow()
    assert next(pauses) == READ_S
    app.store.ask(app.letters[1:], "waiting")
    assert (next(pauses), next(pauses)) == (0, READ_S)
    app.job._log.poll = away
    assert next(pauses) > READ_S
    close = spy(app.job._log, "close")
    app.job.close()
    assert (app.job._work.has_ended, close.call_count) == (True, 1)


def test_the_letters_of_sinks_and_of_deferred_records_are_left_to_others(start):
    app = Failing(start)
    first, second, third = app.letters
    app.ask(edited(first, sink=SinkRecord("", 0, 0)).with_fields(step="copy"), second, third)
    app.run.versions = Versions(deferred=(DeferredRecord("checked", "", record_of(second)),))
    assert app.due() == {0: [third.identity]}


def test_a_refused_letter_is_tried_again_only_when_it_is_asked_for_again(start):
    app = Failing(start)
    letter = app.letters[0].with_fields(step="gone")
    app.ask(letter)
    app.due()
    app.job.step(app.hold, never)
    assert app.due() == {}
    app.run.session.committer.commit()
    app.ask(letter)
    assert app.due() == {0: [letter.identity]}


@pytest.mark.parametrize(
    ("place", "partition"),
    [(("in", 1), 1), (("in", 2), 0), (("in", -1), 0), (("gone", 1), 0)],
)
def test_the_first_task_gets_the_letters_that_belong_to_none(start, place, partition):
    app = Failing(start)
    app.ask(edited(app.letters[0], topic=place[0], partition=place[1]))
    assert list(app.due()) == [partition]


@pytest.mark.parametrize(
    ("edit", "note"),
    [
        (lambda x: edited(x, obstacle="it is too large"), "it is too large"),
        (lambda x: edited(x, app="app.v2"), "app.v2 wrote it"),
        (lambda x: edited(x, partition=2), "does not read in-2"),
        (lambda x: edited(x, topic="gone"), "does not read gone-0"),
        (lambda x: edited(x, role="by"), "no step checked gets the records of in"),
        (lambda x: edited(x, only=("gone",)), "checked no longer leads to gone"),
        (lambda x: edited(x, sink=SinkRecord("", 0, 0)), "no longer has the sink checked"),
        (lambda x: x.with_fields(step="copy"), "no step copy gets the records of in"),
        (lambda x: early(x).with_fields(offset=""), "does not name its source record"),
        (lambda x: early(x).with_fields(exception="KeyMissingError"), "may have emitted results"),
    ],
)
def test_a_refusal_says_why(start, edit, note):
    app = Failing(start)
    state, found = app.outcome(edit(app.letters[0]))
    assert (state, app.calls) == ("refused", [])
    assert note in found


@pytest.mark.parametrize(
    ("step", "note"),
    [
        ("checked", ""),
        ("after", "the letter has only the source record"),
        ("many", "may have emitted"),
        ("windows", ""),
    ],
)
def test_an_early_letter_is_replayed_only_where_its_source_record_is_enough(start, step, note):
    def more(app, checked, numbers):
        @app.stream(checked)
        def after(number: int) -> None: ...

        @app.stream(numbers)
        def many(number: int) -> Iterator[int]:
            yield number

        numbers.count(name="windows", window=fl.tumbling(10))

    app = Failing(start, more)
    state, found = app.outcome(early(app.letters[0]).with_fields(step=step))
    assert (state, note in found) == ("refused" if note else "replayed", True)


def test_a_replay_names_the_windows_that_have_closed(start):
    def more(app, checked, numbers):
        checked.count(name="windows", window=fl.tumbling(10, grace=0))

    app = Failing(start, more)
    assert app.outcome(app.letters[0]) == ("replayed", "")
    app.run.write(FIRST, row=(b"k", b"1", 99, None, None))
    app.run.step(after_s=1)
    assert app.outcome(app.letters[1]) == (
        "replayed",
        "it was late for windows: its window had closed",
    )
    direct = edited(app.letters[2], value=b"1").with_fields(step="windows")
    assert app.outcome(direct) == ("refused", "its window in windows has closed")


def test_a_letter_whose_results_are_written_leaves_nothing_to_do(start):
    app = Failing(start)
    state, note = app.outcome(edited(app.letters[0], has_results=True))
    assert (state, "nothing was left to do" in note, app.calls) == ("replayed", True, [])


def test_the_chain_of_a_step_is_compiled_once(start):
    app = Failing(start)
    bind = spy(app.run.task.pipeline.chains, "bind_replay")
    outcomes = [app.outcome(one) for one in (app.letters[0], early(app.letters[1]))]
    assert (outcomes, app.calls, bind.call_count) == ([("replayed", "")] * 2, [1, 1], 1)


def test_only_a_new_failure_is_reported_as_one(start):
    app = Failing(start)
    app.is_broken = True
    assert app.outcome(app.letters[0]) == ("replayed", "it failed again, and is a new letter")
    app.is_broken = False
    assert app.outcome(app.letters[1]) == ("replayed", "")


@pytest.mark.parametrize(("time_ms", "is_at_risk"), [(105, False), (106, True)])
def test_a_replay_warns_of_windows_in_other_tasks_that_may_have_closed(start, time_ms, is_at_risk):
    def more(app, checked, numbers):
        checked.by(str, name="keyed").count(name="windows", window=fl.tumbling(10, grace=100))

    app = Failing(start, more)
    app.run.write(FIRST, row=(b"k", b"1", time_ms, None, None))
    app.run.step(after_s=1)
    assert ("may be late" in app.outcome(app.letters[0])[1]) is is_at_risk


def test_a_letter_goes_to_the_task_that_has_its_key_after_a_repartitioning(start):
    app = Failing(start, lambda app, checked, numbers: checked.count(name="seen"))
    topology = with_placement(app.run.topology, Placement(1, 64))
    [(part, routed)] = [
        (x, s.topic.name) for x in topology.sub_topologies for s in x.sources if s.route
    ]
    letter, counts, home = app.letters[0], {routed: 64}, topology.partitioner_of(part)
    assert place_of(letter, app.run.topology, {}) == ("in", 0)
    assert place_of(letter, topology, counts) == (routed, home(b"k", 64))
    assert place_of(edited(letter, key=b"other"), topology, counts) == (routed, home(b"k", 64))
    of_timer = letter.with_fields(offset="")
    assert place_of(of_timer, topology, counts) == (routed, home(b"k", 64))
    assert place_of(edited(of_timer, key=b"other"), topology, counts) == (
        routed,
        home(b"other", 64),
    )
    assert place_of(edited(letter, topic="gone"), topology, counts) == ("gone", 0)
    assert place_of(early(of_timer), topology, counts) is None


def test_a_letter_whose_step_no_longer_gets_the_source_record_is_refused(start):
    def more(app, checked, numbers):
        @app.stream(checked)
        def after(number: int) -> None: ...

    app = Failing(start, more)
    state, note = app.outcome(app.letters[0].with_fields(step="after"))
    assert (state, note.endswith("another step has been put before it")) == ("refused", True)


def test_a_replay_gives_its_step_the_key_value_and_headers_that_the_letter_has_kept(start):
    def more(app, checked, numbers):
        checked.to("out")

    app = Failing(start, more)
    first, second, _ = app.letters
    app.outcome(edited(first, key=b"kept", value=b"7", headers=(("h", b"1"),), time_ms=9))
    app.outcome(second)
    found = {
        x.key(): (x.value(), x.headers(), x.timestamp()[1]) for x in app.run.cluster.read("out")
    }
    assert found == {b"kept": (b"7", [("h", b"1")], 9), b"k": (b"1", None, 5)}


def test_a_letter_without_a_source_record_keeps_its_input_when_it_fails_again(start):
    app = Failing(start)
    app.is_broken = True
    letter = edited(app.letters[0], key=b"kept", value=b"7").with_fields(offset="")
    assert app.outcome(letter) == ("replayed", "it failed again, and is a new letter")
    again = app.store.read()[-1]
    assert (again.origin, again.step_value) == (None, b"7")


@pytest.mark.parametrize(
    ("step", "value", "note"),
    [
        ("timed", b"7", ""),
        ("timed", b"x", "its time cannot be read"),
        ("rekeyed", b"7", "only the source record"),
    ],
)
def test_an_early_letter_gets_its_time_from_its_value(start, step, value, note, caplog):
    app = fl.App("app", on_error=fl.dlq())
    numbers = app.topic("in", key=str, value=int, ts=lambda number: number)

    @app.stream(numbers, to="out")
    def timed(number: int) -> int:
        return number

    @app.stream(numbers.by(str, name="keyed"))
    def rekeyed(number: int) -> None: ...

    run = start(app, FIRST)
    run.cluster.create_topic(replay_topic("app"), 1)
    letter = early(make_letter(step, value=value))
    state = run.task.holds.of(ReplayHold).replayer.run(letter, 0, 0)
    run.session.committer.commit(released=list(run.tasks))
    assert (state, note in caplog.text) == ("refused" if note else "replayed", True)
    assert [one.timestamp()[1] for one in run.cluster.read("out")] == [7] * (not note)


def test_a_row_that_a_tables_topic_could_not_decode_is_not_replayed(start):
    app = fl.App("app", on_error=fl.dlq())
    app.table("in", key=str, value=int)
    replayer = start(app, FIRST).task.holds.of(ReplayHold).replayer
    assert replayer.run(make_letter("in"), 0, 0) == "refused"


def test_an_early_letter_is_not_replayed_by_a_later_version(start, caplog):
    app = fl.App("app", version=2, on_error=fl.dlq())

    @app.stream(app.topic("in", value=int))
    def checked(number: int) -> None: ...

    replayer = start(app, FIRST, versions=Versions(live=2)).task.holds.of(ReplayHold).replayer
    assert replayer.run(early(make_letter()), 0, 0) == "refused"
    assert "which version" in caplog.text


@pytest.mark.parametrize("changes_of_key", [1, 2])
@pytest.mark.parametrize(
    ("now", "note"), [("09:15", ""), ("12:00", "it may be late for the windows of later steps")]
)
def test_a_replay_warns_of_the_windows_in_later_tasks(changes_of_key, now, note):
    app = fl.App("app", on_error=fl.dlq())
    numbers = app.topic("in", value=int)
    refused = {9}

    @app.stream(numbers)
    def checked(number: int) -> int:
        if number in refused:
            raise ValueError(number)
        return number

    @app.join(checked, app.table("names", value=str), on=lambda number: "one", how="left")
    def named(number: int, name: str | None) -> int:
        return number

    source = checked if changes_of_key == 1 else named
    source.by(lambda _: "all", name="all").count(
        name="hours", window=fl.tumbling("1h", grace="10m")
    )
    with app.test(partitions=1) as t:
        for number, time in (9, "09:10"), (1, now):
            t.send(
                numbers, number, key="k", timestamp=datetime.fromisoformat(f"2025-12-31T{time}Z")
            )
        refused.clear()
        [outcome] = t.replay(*t.dead_letters())
    assert (outcome.state, outcome.note) == ("replayed", note)

"""A task and its input around a rebalance."""

from __future__ import annotations

import flowlog as fl
from flowlog.streams.runtime.tasks.task import Task
from tests.streams.sandbox import Sandbox


def test_input_that_waits_is_forgotten_and_counts_once_when_it_comes_again() -> None:
    app = fl.App("app")
    app.topic("lines", value=str).count(name="lines-seen")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    messages = [sandbox.write("lines", (b"k", b'"a"', n, None, None)) for n in range(3)]
    task.add("lines", messages)
    task.process(limit=1)
    assert task.progress.inputs["lines"].received_offset == 3
    task.suspend()
    task.resume()
    assert task.progress.inputs["lines"].received_offset == 1
    task.add("lines", messages)
    while task.process():
        pass
    assert task.record_count == 3
    sandbox.close()


def test_two_topics_whose_times_alternate_fill_a_batch_in_order() -> None:
    app, seen = fl.App("app"), []
    orders, payments = app.topic("orders", value=int), app.topic("payments", value=int)

    @app.join(orders, payments, within=1, to="paid")
    def paid(order: int, payment: int) -> int:
        seen.append(max(order, payment))
        return order

    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    for n in range(20):
        sandbox.write("payments" if n % 2 else "orders", (b"k", b"%d" % n, n, None, None))
    sandbox.deliver()
    assert task.process(limit=9) == 9
    assert seen == list(range(1, 9))
    sandbox.close()


def test_a_task_with_input_left_is_not_idle() -> None:
    app = fl.App("app")
    app.topic("lines", value=str).count(name="lines-seen")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    task.add("lines", [sandbox.write("lines", (b"k", b'"a"', 5, None, None))])
    task.progress.note_silence()
    assert not task.is_dirty, "it has nothing to tell yet"
    task.process()
    task.written(task.position())
    task.note_end("lines", 1)
    task.progress.inputs["lines"].sample(1, 99.0, 99.0)
    task.progress.note_silence()
    assert task.is_dirty
    sandbox.close()


def test_a_task_says_that_it_has_finished_until_more_comes() -> None:
    """Workers that are to stop, or to hand over, are asked for it by a number."""
    sandbox, task = counting()
    task.add("lines", [sandbox.write("lines", (b"k", b'"a"', 5, None, None))])
    task.note_end("lines", 1)
    task.progress.finish(7, 0.0)
    assert task.position().finished == 0, "there is input left"
    while task.process():
        pass
    task.written(task.position())
    task.note_end("lines", 3)
    for asked, has_changed in ((7, True), (7, False), (8, True)):
        task.progress.finish(asked, 0.0)
        assert (task.position().finished, task.is_dirty) == (asked, has_changed)
        task.written(task.position())
    assert task.committed_offsets == {"lines": 3}, "what ends the topic are markers"
    task.add("lines", [sandbox.write("lines", (b"k", b'"a"', 5, None, None))])
    assert task.position().finished == 0
    sandbox.close()


def test_a_store_knows_how_much_of_its_changelog_it_has() -> None:
    sandbox, task = counting()
    assert task.pipeline.store_writer.written_changelogs() == {}
    task.add("lines", [sandbox.write("lines", (b"k", b'"a"', 5, None, None))])
    task.process()
    task.flush()
    task.written(task.position())
    assert task.pipeline.store_writer.written_changelogs() == {
        "lines-seen": "app-lines-seen-changelog"
    }
    task.pipeline.store_writer.note_changelog_end("lines-seen", 4)
    assert task.stores["lines-seen"].position().changelog_offset == 4
    assert task.pipeline.store_writer.written_changelogs() == {}
    sandbox.close()


def test_a_store_knows_what_was_read_also_where_nothing_changed() -> None:
    """Records without a key change nothing here, and must not look as if they were to come again."""
    sandbox, task = counting()
    task.add("lines", [sandbox.write("lines", (None, b'"a"', 5, None, None))])
    task.process()
    task.flush()
    task.written(task.position())
    position = task.stores["lines-seen"].position()
    assert (position.inputs, position.stream_time_ms) == (
        {"lines": (sandbox.cluster.topic_ids["lines"], 1)},
        5,
    )
    sandbox.close()


def test_a_task_follows_the_times_of_its_writers_where_any_topic_has_several() -> None:
    app = fl.App("app")
    one = app.topic("one", value=str, partitions=1).by(len, name="of-one", partitions=2)
    several = app.topic("several", value=str, partitions=3).by(len, name="of-several", partitions=2)
    app.join(one, several, within="1s", name="pairs")(lambda left, right: left)
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    writers = [len(task.position().writers) for task in sandbox.running().values() if task.stores]
    assert writers == [2, 2]
    sandbox.close()


def counting() -> tuple[Sandbox, Task]:
    """The task of an app that counts lines."""
    app = fl.App("app")
    app.topic("lines", value=str).count(name="lines-seen")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    task.written(task.position())
    return sandbox, task


def test_commit_numbers_grow_across_restarts_even_if_the_clock_does_not() -> None:
    sandbox, task = counting()
    task.announce()
    sandbox.commit()
    assert (task.committed_position.commit_number, task.position().commit_number) == (2, 3)
    for later_ms, number in (0, 3), (50, 50):
        sandbox.crash()
        sandbox.advance(later_ms)
        sandbox.start()
        assert [task.position().commit_number for task in sandbox.running().values()] == [number]


def test_a_table_is_loaded_once_its_end_is_committed() -> None:
    app = fl.App("app")
    app.table("names", value=str).to("out")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    task.add("names", [sandbox.write("names", (b"k", b'"a"', 5, None, None))])
    task.process()
    sandbox.commit()
    assert (task.is_loaded, task.stores["names"].get(b"k") is None) == (False, False)
    sandbox.crash()
    sandbox.start()
    [task] = sandbox.running().values()
    task.note_end("names", 1)
    assert (task.is_loaded, task.is_dirty) == (False, True)
    task.written(task.position())
    task.note_end("names", 1)
    assert (task.is_loaded, task.is_dirty) == (True, False)


def test_an_oversized_result_follows_the_policy_of_the_step_that_made_it() -> None:
    app = fl.App("app")
    sizes = app.topic("sizes", value=int)
    sizes.to("copy")

    @app.stream(sizes, to="out", on_error="skip")
    def expand(size: int) -> str:
        return "x" * size

    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    for value in b"2000000", None, b"1":
        sandbox.write("sizes", (b"k", value, 5, None, None))
    sandbox.run()
    [task] = sandbox.running().values()
    assert (
        task.pipeline.counts.total("skipped"),
        task.pipeline.counts.total("dead_letters"),
        task.pipeline.counts.total("dropped"),
    ) == (
        1,
        0,
        1,
    )
    assert len(sandbox.topic("out")[0]) == 1

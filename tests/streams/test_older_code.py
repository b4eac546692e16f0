"""A caller and the workers have different commands and events, as during a deploy."""

from dataclasses import dataclass

import pytest

import flowlog as fl


@dataclass
class Add:
    amount: int


@dataclass
class Clear:
    pass


@dataclass
class Added:
    amount: int


@dataclass
class Noted:
    text: str


def counter_app(*, is_new):
    app = fl.App("counter", partitions=1)
    sums = app.aggregate("sums", state=int)

    @sums.command
    def add(total: int, command: Add):
        return [Added(command.amount), *([Noted("added")] if is_new else [])]

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.amount

    if is_new:

        @sums.command
        def clear(total: int, command: Clear) -> Added:
            return Added(-total)

        @sums.event
        def noted(total: int, event: Noted) -> int:
            return total

    return app, sums


@pytest.mark.thorough
def test_callers_that_are_newer_or_older_than_the_worker(flowlog_broker, tmp_path):
    (old, old_sums), (new, new_sums) = counter_app(is_new=False), counter_app(is_new=True)
    bootstrap, worker = flowlog_broker.bootstrap, {"state_dir": str(tmp_path), "http": None}

    with old.running(bootstrap, **worker), new.connect(bootstrap) as caller:
        caller.execute(new_sums, "a", Add(5))
        with pytest.raises(fl.CommandError, match=r"nothing has changed.*'Clear'") as refusal:
            caller.execute(new_sums, "a", Clear(), id="clear")
        assert "Deploy the workers before" in refusal.value.hint
        assert "the same id= is safe" in refusal.value.hint
        assert caller.execute(new_sums, "a", Add(1)).state == 6, "the partition goes on"

    with new.running(bootstrap, **worker) as caller, old.connect(bootstrap) as old_caller:
        cleared = caller.execute(new_sums, "a", Clear(), id="clear")
        assert cleared == fl.Outcome([Added(-6)], 3, 0), "the hint was right"
        outcome = old_caller.execute(old_sums, "a", Add(2))
        assert outcome == fl.Outcome([Added(2), {"type": "Noted", "text": "added"}], 5, 2)

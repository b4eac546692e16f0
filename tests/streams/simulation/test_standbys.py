"""The standby thread and the task thread open the same stores."""

from contextlib import closing

from flowlog.streams.runtime.restoring.standbys import Standbys
from flowlog.streams.runtime.tasks.task_set import TaskSet
from tests.streams.simulation.test_missing_data import lists
from tests.streams.simulation.test_repartition import Story


def test_no_standby_opens_the_store_of_a_task_that_is_starting(monkeypatch):
    take, raced = Standbys.take, []

    def take_just_before_a_refresh(self, node, partition):
        if store := take(self, node, partition):
            store.close()  # As if the standby had not been opened yet.
            self._refresh()
            raced.append(partition)

    monkeypatch.setattr(Standbys, "take", take_just_before_a_refresh)
    with closing(Story(lists())) as story:
        simulation = story.simulation
        simulation._keeps_standbys = True
        story.send(2)
        story.settle()
        simulation.run_for(10)
        simulation._stop(simulation._slots[0])  # The other worker gets its tasks.
        simulation.run_for(10)
        assert raced


def test_no_task_can_start_between_the_choice_of_standbys_and_their_opening(monkeypatch):
    """A task that starts has to wait for the lock in `take`."""
    has, was_locked = TaskSet.has, []

    def has_task(self, task_id):
        was_locked.append(self.take_copy.__self__._lock.locked())
        return has(self, task_id)

    monkeypatch.setattr(TaskSet, "has", has_task)
    with closing(Story(lists())) as story:
        story.simulation._keeps_standbys = True
        story.send(2)
        story.settle()
        story.simulation.run_for(10)
    assert set(was_locked) == {True}

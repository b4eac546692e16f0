"""The tasks of one worker through rebalances: opened, restored, run, suspended, closed.

With the classic protocol, a rebalance revokes all partitions and usually returns most of them;
tasks that return with unchanged commits keep their in-memory state. With the consumer protocol,
only partitions that move are revoked or assigned. A task runs while all of its partitions are
assigned to this worker.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec import structs

from flowlog.streams.errors import StateError
from flowlog.streams.ports import Committed, TopicPart
from flowlog.streams.runtime.restoring.follower import StoreToRestore
from flowlog.streams.runtime.restoring.restorer import RestoreJob, Restorer
from flowlog.streams.runtime.steps.rewrite import Rewrite
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.state.indexing import attach_indexes
from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.start_position import start_position
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.topology.upkeep.indexers import indexers_of

from .copartitioning import PlacementCheck
from .holds import MakeJobHolds
from .state_check import Start, StateCheck
from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

OpenStore = Callable[[str, int], Store]
TakeCopy = Callable[[StoreNode, int], Store | None]
"""Returns this worker's standby for a store, if there is one."""


class DamagedStoreError(StateError):
    """The error of a query that has met damage in a store.

    The store is restored when the worker starts its tasks again.
    """

    def __init__(self, name: str, store: Store) -> None:
        super().__init__(
            f"the store of {name} is damaged ({store.damage}); restoring it from its changelog",
            code="STATE_DAMAGED",
        )


@dataclass(slots=True)
class _Restoring:
    """A task that waits for its restore."""

    job: RestoreJob
    start: Start


class TaskSet:
    """The set of a worker's tasks, which opens, restores and closes them.

    Used by the task thread; `running` may be read by others.
    """

    def __init__(
        self,
        task_context: TaskContext,
        open_store: OpenStore,
        restorer: Restorer,
        check: StateCheck,
        make_job_holds: MakeJobHolds,
        *,
        reads_from_start: bool = True,
    ) -> None:
        """`reads_from_start`: whether topics without a committed offset are read from the first."""
        self._task_context = task_context
        self._check = check
        self._make_job_holds = make_job_holds
        self._reads_from_start = reads_from_start
        self.restored_count = 0
        """The number of changelog records restored for this worker's tasks."""
        self.take_copy: TakeCopy = lambda node, partition: None
        self.is_taken_over: Callable[[TaskId, Collection[str]], bool] = lambda task_id, topics: (
            False
        )
        """Whether a worker has committed these topics of a task, which had no commit at its start."""
        self.running: dict[TaskId, Task] = {}
        self.counters = task_context.counters
        self._topology = task_context.topology
        self._placement_check = PlacementCheck(task_context.topology, task_context.partition_counts)
        self._open_store = open_store
        self._restorer = restorer
        self._ids: dict[TopicPart, TaskId] = {}
        self._starting: TaskId | None = None
        self._restoring: dict[TaskId, _Restoring] = {}
        self._suspended: dict[TaskId, Task] = {}
        self._incomplete: set[TopicPart] = set()
        """Assigned partitions whose tasks are still missing other partitions."""

    def restoring_jobs(self) -> list[RestoreJob]:
        """The restores in progress."""
        return [restoring.job for restoring in list(self._restoring.values())]

    def has(self, task_id: TaskId) -> bool:
        """Whether a task is on this worker: starting, restoring, running or suspended.

        The standby thread calls this, so the stages are checked in the order in which a task has them.
        """
        return task_id == self._starting or any(
            task_id in stage for stage in (self._restoring, self.running, self._suspended)
        )

    def partitions(self) -> list[TopicPart]:
        """The partitions of all running and restoring tasks."""
        topics_by_task = {task_id: task.topics for task_id, task in self.running.items()}
        topics_by_task |= {
            task_id: restoring.start.topics for task_id, restoring in self._restoring.items()
        }
        return [
            (topic, task_id.partition)
            for task_id, topics in topics_by_task.items()
            for topic in topics
        ]

    def running_parts(self) -> list[TopicPart]:
        """The partitions of the running tasks."""
        return [part for task in self.running.values() for part in task.parts]

    @property
    def is_starting(self) -> bool:
        """Whether it is opening the stores of assigned tasks. Any thread may ask."""
        return self._starting is not None

    @property
    def has_incomplete(self) -> bool:
        """Whether any task has only some of its partitions assigned."""
        return bool(self._incomplete)

    def task_id_of(self, topic: str, partition: int) -> TaskId:
        """The task that reads a partition."""
        if (task_id := self._ids.get((topic, partition))) is None:
            number = self._topology.sub_topology_of(topic).number
            task_id = self._ids[topic, partition] = TaskId(number, partition)
        return task_id

    def whole(self, partitions: Collection[TopicPart]) -> list[TopicPart]:
        """Add newly assigned partitions; return all pending ones whose tasks can now start."""
        self._incomplete.update(partitions)
        topics: dict[TaskId, set[str]] = {}
        for topic, number in sorted(self._incomplete):
            topics.setdefault(self.task_id_of(topic, number), set()).add(topic)
        for task_id, here in list(topics.items()):
            missing = self._topics_of(task_id) - here
            if missing:
                log.info("task %s waits for its partition of %s", task_id, ", ".join(missing))
                del topics[task_id]
        return [
            (name, task_id.partition) for task_id, here in topics.items() for name in sorted(here)
        ]

    def _topics_of(self, task_id: TaskId) -> set[str]:
        """The topics that the task cannot do without.

        A stateless task's topics may be split across workers: `range` does not keep topics together
        if their partition counts differ.
        """
        sub_topology = self._topology.sub_topologies[task_id.sub_topology]
        if not sub_topology.stores:
            return set()
        return {source.topic.name for source in sub_topology.sources}

    def assign(self, partitions: Sequence[Committed]) -> None:
        """Start or resume the tasks of these partitions; close suspended ones that went away."""
        self._incomplete -= {(assigned.topic, assigned.partition) for assigned in partitions}
        by_task: dict[TaskId, list[Committed]] = {}
        for assigned in partitions:
            task_id = self.task_id_of(assigned.topic, assigned.partition)
            by_task.setdefault(task_id, []).append(assigned)
        for task_id in [task_id for task_id in self._suspended if task_id not in by_task]:
            self._suspended.pop(task_id).close()
        self._share_memory(by_task)
        jobs = []
        try:
            for task_id, parts in by_task.items():
                if task_id not in self.running and task_id not in self._restoring:
                    self._starting = task_id  # From here on no standby may open its stores.
                    job = self._start(task_id, parts)
                    if job is not None:
                        jobs.append(job)
        finally:
            self._starting = None
            if jobs:  # even if a later task failed to start: `drop` waits for these jobs
                self._restorer.submit(jobs)

    def _share_memory(self, incoming: Collection[TaskId] = ()) -> None:
        """Divide the memory budget among the stores of current and incoming tasks."""
        tasks = {*self.running, *self._restoring, *incoming}
        counts = (
            len(self._topology.sub_topologies[task_id.sub_topology].stores) for task_id in tasks
        )
        self._task_context.memory.store_count = max(1, sum(counts))

    def suspend(self) -> None:
        """Suspend all tasks; they must have no uncommitted work."""
        self._cancel_restores()
        for task_id, task in self.running.items():
            assert not task.is_dirty, f"task {task_id} is suspended with uncommitted work"
            task.suspend()
        self._suspended.update(self.running)
        self.running.clear()
        self._incomplete.clear()

    def close(self, partitions: Collection[TopicPart]) -> list[TopicPart]:
        """Close the tasks of revoked partitions, as of their last commit.

        Returns the partitions of these tasks that remain assigned and must be paused.
        """
        gone = {self.task_id_of(*part) for part in partitions}
        left = [part for part in self.partitions() if self.task_id_of(*part) in gone]
        self._cancel_restores(gone)
        for task_id in gone & self.running.keys():
            self.running.pop(task_id).close()
        self._share_memory()
        self._incomplete = (self._incomplete | set(left)) - set(partitions)
        return [part for part in left if part not in partitions]

    def drop(self) -> None:
        """Close all tasks without committing: they were reassigned, or the worker is stopping."""
        self._cancel_restores()
        for task in [*self.running.values(), *self._suspended.values()]:
            task.close()
        self.running.clear()
        self._suspended.clear()
        self._incomplete.clear()

    def roll_back(self) -> None:
        """Recreate the running tasks from their last commit."""
        for task_id, task in list(self.running.items()):
            task.calls.cancel()
            self.running[task_id] = self._make(
                task_id,
                Start(
                    task.stores,
                    task.topics,
                    task.committed_offsets,
                    task.committed_position,
                    moved=frozenset(),
                    tables={},
                    scans=task.committed_position.scans,
                ),
            )

    def take_restored(self) -> list[Task]:
        """Tasks whose restore has finished; they run from now on.

        Raises:
            Exception: what a restore failed with.
            StateError: the group's offsets do not fit the state.
            DamagedStoreError: a running task needs a restore.
        """
        for task in self.running.values():
            for name, store in task.stores.items():
                if store.damage:
                    raise DamagedStoreError(name, store)
        ready = []
        for job in self._restorer.finished_jobs():
            restoring = self._restoring.get(job.task_id)
            if restoring is None or restoring.job is not job:
                continue  # cancelled
            if job.error is not None:
                raise job.error
            self.restored_count += job.restored_count
            self.counters.restored += job.restored_count
            self._begin_rewrites(job)
            try:
                ready.append(self._run(job.task_id, restoring.start))
            except StateError:
                if not self.is_taken_over(job.task_id, restoring.start.moved):
                    raise
                log.warning("another worker has taken over task %s meanwhile", job.task_id)
                continue  # Its offsets are older than its stores. The next poll revokes it.
            del self._restoring[job.task_id]
        return ready

    def _begin_rewrites(self, job: RestoreJob) -> None:
        task_context = self._task_context
        partition = job.task_id.partition
        if task_context.has_transactions:
            for restored in job.stores:
                task_context.rewrites.pop((restored.node.name, partition), None)
                if restored.store.position().changelog_id:
                    start_offset = job.start_offsets.get(restored.changelog, 0)
                    task_context.rewrites[restored.node.name, partition] = Rewrite(
                        restored.store,
                        restored.node.layout,
                        partition,
                        start_offset,
                        task_context.wall_clock(),
                    )

    def _start(self, task_id: TaskId, parts: Sequence[Committed]) -> RestoreJob | None:
        """Resume or create a task, or return the restore job that must run first."""
        offsets = {part.topic: part.offset for part in parts if part.offset >= 0}
        positions = self._check.positions(parts)
        suspended = self._suspended.pop(task_id, None)
        if suspended is not None:
            # A scan of stored rows commits without moving the offsets.
            number = suspended.committed_position.commit_number
            is_latest = all(position.commit_number <= number for position in positions.values())
            if is_latest and suspended.committed_offsets == offsets:
                self.running[task_id] = suspended
                suspended.resume()
                return None
            suspended.close()
        sub_topology = self._topology.sub_topologies[task_id.sub_topology]
        position = start_position(sub_topology, positions)
        definition = self._check.definition_of(positions.values() if sub_topology.stores else ())
        stores = {
            node.name: self.take_copy(node, task_id.partition)
            or self.open_store(node, task_id.partition)
            for node in sub_topology.stores
        }
        self._check.clear_if_ahead(stores, positions, task_id.partition)
        topics = tuple(part.topic for part in parts)
        start = Start(
            stores,
            topics,
            offsets,
            position,
            moved=frozenset(topics) - positions.keys(),
            tables={topic: position.stores for topic, position in positions.items()},
            definition=definition,
        )
        if not stores:
            self._run(task_id, start)
            return None
        stream_time_ms = -1 if position is None else position.stream_time_ms
        to_restore = [
            StoreToRestore.of(self._topology, node, task_id.partition, stores[node.name])
            for node in sub_topology.stores
        ]
        job = RestoreJob(task_id, stream_time_ms, to_restore)
        if position is not None:
            job.times_ms = {name: position.time_of(name) for name in stores}
        self._restoring[task_id] = _Restoring(job, start)
        return job

    def open_store(self, node: StoreNode, partition: int) -> Store:
        """Open a store; see `StateCheck.claim`."""
        store = self._open_store(node.name, partition)
        attach_indexes(store, indexers_of(node))
        self._check.claim(node, store, partition)
        return store

    def _run(self, task_id: TaskId, start: Start) -> Task:
        """Check that offsets and state belong together, and run the task."""
        start = self._check.with_scans(task_id, start)
        self._check.check(task_id, start)
        if self._reads_from_start:  # so that a first commit can publish the task's owner
            for topic in start.topics:
                start.offsets.setdefault(topic, 0)
        task = self.running[task_id] = self._make(task_id, start)
        return task

    def _make(self, task_id: TaskId, start: Start) -> Task:
        position = start.position
        if position is None:  # fall back to the stores' stream time
            times = [store.position().stream_time_ms for store in start.stores.values()]
            position = TaskPosition(max(times, default=-1))
        unread = [topic for topic in start.moved if not start.offsets.get(topic)]
        position = structs.replace(
            position, loading=(*position.loading, *unread), scans=start.scans
        )
        task = Task(
            self._task_context,
            self._topology.sub_topologies[task_id.sub_topology],
            task_id.partition,
            stores=start.stores,
            position=position,
            offsets=start.offsets,
            topics=start.topics,
            placement_check=self._placement_check,
            make_job_holds=self._make_job_holds,
            tasks=self.running.values(),
        )
        task.announce()
        return task

    def _cancel_restores(self, task_ids: Collection[TaskId] | None = None) -> None:
        """Cancel the restores of these tasks, or of all tasks if None."""
        for task_id in list(self._restoring):
            if task_ids is None or task_id in task_ids:
                restoring = self._restoring.pop(task_id)
                self._restorer.cancel(restoring.job)
                for store in restoring.start.stores.values():
                    store.close()


def describe_job(job: RestoreJob) -> dict[str, Any]:
    """A restore job's progress as a dict."""
    return {
        "id": str(job.task_id),
        "restored": job.restored_count,
        "remaining": job.remaining_count,
    }

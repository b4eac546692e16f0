"""The monitoring report that one worker serves at `GET /v1/activity`.

Counts and seconds run from the worker's start and never go back; rates take two reports. Records
count once their work is committed. Readers must ignore fields that they do not know.
"""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from flowlog.streams.topology.graph.indexes import ListedIndex

from .connector_status import ConnectorStatus

PATH: Final = "/v1/activity"
STUCK: Final = "the task thread is stuck"

TaskStatus = Literal["running", "loading", "backfilling", "restoring"]
TopicRole = Literal["input", "output", "through", "repartition", "dead_letters"]


class GraphStep(Struct, frozen=True):
    """A step in an app's graph.

    `id` is "step:NAME". `concurrency` is 0 for a step that runs on the task thread.

    view: the SQL view that it is a part of, if any.
    """

    id: str
    name: str
    kind: str
    sub_topology: int
    concurrency: int = 0
    view: str = ""


class GraphTopic(Struct, frozen=True):
    """A topic in an app's graph.

    `id` is "topic:NAME". The app both writes and reads a topic whose role is "through".
    """

    id: str
    name: str
    role: TopicRole


class GraphTable(Struct, frozen=True):
    """A table that can be queried. The step of the same name keeps it.

    kind: "key-value" or "window".
    key, value: the names of their serdes.
    events, secrets: the topics of an aggregate; "" where there is none.
    """

    name: str
    kind: str
    changelog: str
    key: str
    value: str
    sub_topology: int
    events: str = ""
    secrets: str = ""
    indexes: tuple[ListedIndex, ...] = ()


class GraphView(Struct, frozen=True):
    """An SQL view. `bounds` says, by the name of each of its stores, what that store keeps.

    flaw: why it may show rows that were never true; "" if it cannot.
    hint, command: the remedy for that, unless the view has `partitioned=True`.
    """

    name: str
    plan: str
    bounds: dict[str, str]
    is_gathered: bool = False
    why_not_gathered: str = ""
    flaw: str = ""
    hint: str = ""
    command: str = ""


class GraphViewsTask(Struct, frozen=True):
    """The entry in an app's graph for the one task that runs all gathered views.

    topic: its input, which is not drawn. Its counts and its lag are in *commit batches*, each of which
        has the rows of one commit of an earlier task, or a part of them.
    """

    sub_topology: int
    topic: str


class Edge(Struct, frozen=True):
    """An edge between the ids of steps and topics. `is_lookup`: the target reads the source's table."""

    source: str
    target: str
    is_lookup: bool = False


class Graph(Struct, frozen=True):
    """An app's topology, ready to draw. It may have cycles."""

    steps: tuple[GraphStep, ...] = ()
    topics: tuple[GraphTopic, ...] = ()
    tables: tuple[GraphTable, ...] = ()
    edges: tuple[Edge, ...] = ()
    views: tuple[GraphView, ...] = ()
    views_task: GraphViewsTask | None = None

    @property
    def listed_tables(self) -> list[GraphTable]:
        """Its tables, without those that are only parts of views."""
        parts = {name for view in self.views for name in view.bounds if name != view.name}
        return [table for table in self.tables if table.name not in parts]


class StepReport(Struct, frozen=True):
    """One step's counts and times, over all tasks. Reading a topic is a step with that topic's name.

    outcomes: "processed" counts the records that it got. "late", "set_aside", "dropped", "unmatched",
        "skipped" and "dead_letters" count those that it left out; they are absent while zero.
    busy_s: how long the task thread was in it, or one of its async calls was running. Sampled.
    call_s: the time of its async calls, added up. Sampled.
    committed_s: `call_s`, or else `busy_s`, as of the last commit. So it matches the `outcomes`.
    """

    name: str
    outcomes: dict[str, int]
    busy_s: float = 0.0
    call_s: float = 0.0
    committed_s: float = 0.0


class CallsReport(Struct, frozen=True):
    """The report on the calls of an async or threaded step.

    A step has one if it has running calls, waiting records or a pause.

    waiting: the records that it has taken and not finished. Once committed, they are in no lag.
    waited_s: for how long this worker has had the first of them.
    oldest_call_s: for how long its oldest call has run. A call that sits out a pause does not run.
    pause_s: what is left of its pause; 0 without one.
    pause_reason: shortened. It comes from outside: escape it.
    """

    step: str
    waiting: int = 0
    waited_s: float = 0.0
    oldest_call_s: float | None = None
    pause_s: float = 0.0
    pause_reason: str = ""


class TaskReport(Struct, frozen=True):
    """The report on one task that is on this worker.

    waits_for: completes the words "waits for"; "" if it waits for nothing.
    wait_reason: the same in one word, such as "backlog" or "calls".
    stream_time_ms: -1 before any record.
    held_by: the partitions that have kept its stream time behind its other input for `held_s`.
    behind_s: by how much event time; None if they have had no record yet.
    stuck: its partitions whose records do not move their time, each with `StuckTime.key_text`.
    restored, remaining: changelog records, while it is restoring.
    """

    id: str
    state: TaskStatus
    topics: tuple[str, ...] = ()
    partition: int = 0
    records: int = 0
    waits_for: str = ""
    wait_reason: str = ""
    stream_time_ms: int = -1
    restored: int = 0
    remaining: int = 0
    held_by: tuple[str, ...] = ()
    held_s: float = 0.0
    behind_s: float | None = None
    stuck: dict[str, str] = {}


class ErrorReport(Struct, frozen=True):
    """A record whose step raised. All texts are shortened, and come from outside: escape them.

    outcome: "skipped" or "dead_letters".
    place: the line of the app that raised, as in "shop.py:12"; "" if there is none.
    topic, partition, offset: None for a table's update, a closed window or a timer.
    """

    at_ms: int
    step: str
    outcome: str
    error: str
    place: str = ""
    topic: str | None = None
    partition: int | None = None
    offset: int | None = None
    key: str | None = None
    value: str | None = None


class WorkerReport(Struct, frozen=True, kw_only=True):
    """The whole monitoring report of one worker.

    run_id: differs after each start, when the counts begin at zero again.
    flowlog_version: "" if it is not known.
    uptime_s: by a monotonic clock; the divisor for rates.
    unready_reason: why `/readyz` fails; "" if it does not.
    hanging_call: names a function of the app that has not returned for long; "" if there is none.
    silent_brokers: names those that it needs, and that have not answered it for some seconds.
    topics: how many records it has read of each. Those of repartition topics include watermark records.
    thread_s: where the task thread was, sampled: "steps", "polling" (which includes waiting for
        input), "committing" and "other".
    commit_s: the time of all commits, added up.
    rollbacks: how often the work since the last commit had to be done again.
    rebalances: how often the group gave or took partitions.
    restored: the changelog records of finished restores.
    standby_lag: in changelog records; None if it is unknown.
    errors: the last ones, newest first.
    inactive_versions: by application id, the state of each version of its app that is not live.
    losses: how often it has noticed each kind of loss in `streams.losses`; absent while zero.
    """

    app: str
    run_id: str
    flowlog_version: str = ""
    member_id: str = ""
    pid: int = 0
    uptime_s: float = 0.0
    unready_reason: str = ""
    hanging_call: str = ""
    silent_brokers: tuple[str, ...] = ()
    graph: Graph = Graph()
    steps: tuple[StepReport, ...] = ()
    topics: dict[str, int] = {}
    tasks: tuple[TaskReport, ...] = ()
    thread_s: dict[str, float] = {}
    commits: int = 0
    commit_s: float = 0.0
    rollbacks: int = 0
    rebalances: int = 0
    restored: int = 0
    standbys: int = 0
    standby_lag: int | None = 0
    errors: tuple[ErrorReport, ...] = ()
    connectors: tuple[ConnectorStatus, ...] = ()
    inactive_versions: dict[str, str] = {}
    losses: dict[str, int] = {}
    calls: tuple[CallsReport, ...] = ()

    @property
    def network_problem(self) -> str:
        """A sentence on its `silent_brokers`; "" if there are none."""
        names = " and ".join(self.silent_brokers)
        return names and f"it gets no response from {names}"

"""Retries a dead letter (a failed record) in the step that failed, and in the steps after it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from flowlog.client.records import Headers
from flowlog.streams.progress.watermarks import HEADER as TIME_HEADER
from flowlog.streams.runtime.results.step_inputs import NOT_A_RECORD, NOT_KEPT, kept_serde
from flowlog.streams.runtime.steps.pipeline import Pipeline
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.stored.dead_letters import (
    BACKFILL_ROLE,
    Entry,
    Letter,
    LetterMessage,
    State,
    StepInput,
)
from flowlog.streams.topology.analysis.deletes import DELETE_HEADER
from flowlog.streams.topology.code.switched_off import PartialFuser
from flowlog.streams.topology.graph.names import is_outbox_topic, name_and_version, replay_topic
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reaches, steps_from
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import Source, Topology
from flowlog.streams.topology.upkeep.backfill import steps_left_out
from flowlog.streams.topology.upkeep.replay import (
    gets_source_value,
    replay_chain,
    routes,
    steps_done,
)

from .backfill_ranges import Backfills

log: Final = logging.getLogger("flowlog.streams.replays")

_NOT_RAISED_BY_STEPS: Final = (
    "TimeAheadError",
    "RecordTooLargeError",
    "RecordTimeError",
    "KeyMissingError",
)
_TRANSPORT_HEADERS: Final = (TIME_HEADER, DELETE_HEADER)


class _ObstacleError(Exception):
    """The error for a dead letter that cannot be replayed. Nothing has changed."""


def place_of(
    letter: Letter, topology: Topology, counts: Mapping[str, int]
) -> tuple[str, int] | None:
    """A partition that the letter's task reads; None if the letter does not say.

    In a repartitioned app, that is the task that has the letter's key now.
    """
    given = letter.input
    place = (given.topic, given.partition) if given else letter.origin and letter.origin[:2]
    place = place and (_input_of_step(letter, topology, place[0]), place[1])
    if place is None or not topology.placement.number:
        return place
    for part in topology.sub_topologies:
        for source in part.entries:
            if not (source.is_repartition or source.node.owner):
                continue
            if place[0] in (source.topic.name, source.node.topic.name):
                key = letter.key or b""
                if given and not letter.origin:  # A table's update or a timer's result.
                    steps = (
                        node for node, _ in routes(part, [source.node for source in part.entries])
                    )
                    size = next(
                        (step.window_bytes for step in steps if step.name == letter.exact_step), 0
                    )
                    key = (given.key or key)[: -size or None]
                topic = source.topic.name
                return topic, topology.partitioner_of(part)(key, counts.get(topic, 1))
    return place


def _input_of_step(letter: Letter, topology: Topology, topic: str) -> str:
    """The topic that gives the letter's step its records now, if it has moved to or from an outbox."""
    for name, aggregate in topology.aggregates().items():
        is_outbox = is_outbox_topic(topic) and topic.startswith(f"{topology.app}-{name}-")
        if is_outbox or topic in aggregate.model.topics:
            task = topology.sub_topology_of(aggregate.events.topic)
            outboxes = [written.topic.name for written in task.writes if written.node.is_outbox]
            for candidate in (*outboxes, aggregate.events.topic if is_outbox else topic):
                part = topology.sub_topology_of(candidate)
                steps = routes(part, [source.node for source in part.sources])
                if any(step.name == letter.exact_step and not step.is_filter for step, _ in steps):
                    return candidate
    return topic


class Replayer:
    """The part of a task that retries dead letters.

    It compiles a step's operator chain at that step's first retry.
    """

    def __init__(
        self,
        topology: Topology,
        counts: Mapping[str, int],
        pipeline: Pipeline,
        backfills: Backfills,
    ) -> None:
        self._backfills = backfills
        self._topology = topology
        self._counts = counts
        self._pipeline = pipeline
        self._sub_topology = pipeline.sub_topology
        self._runs: dict[tuple[Node, Hashable], Callable[[Sequence[Any]], None]] = {}

    def run(self, letter: Letter, request: int, now_ms: int) -> State:
        """Replay a letter or refuse it, and add the outcome to the task's outputs.

        The task may then wait for async calls.

        Raises:
            ProcessingError: a later step raised, and its policy is to stop.
        """
        state: State
        try:
            note = self._replay(letter)
            state = "replayed"
        except _ObstacleError as obstacle:
            state = "refused"
            note = str(obstacle)
        if note:
            log.warning("%s: %s letter %s: %s", self._topology.app, state, letter.identity, note)
        outcome = msgspec.msgpack.encode(Entry(state, letter.identity, request=request, note=note))
        topic = replay_topic(self._topology.app)
        self._pipeline.outputs.append_to(topic)((None, outcome, now_ms, None, None))
        return state

    def _replay(self, letter: Letter) -> str:
        """Return what the user must know about the result."""
        source, step = self._find(letter)
        message = letter.origin and LetterMessage(letter, letter.origin)
        given = letter.input or self._infer_input(letter, source, step, message)
        if given.app != self._topology.app:
            raise _ObstacleError(
                f"{given.app} wrote it, and this version has read the record itself"
            )
        pipeline = self._pipeline
        steps = self._pipeline.tally.steps
        filled = self._backfills.filled_with(letter).union(given.filled)
        done = steps_left_out(self._topology, step, only=given.only, filled=filled)
        if step in done:
            raise _ObstacleError(f"{step.name} no longer leads to {', '.join(given.only)}")
        rebuilt = steps_done(self._topology, step, given.counted, given.has_results)
        if rebuilt is None:
            raise _ObstacleError(
                "an earlier version has written its results, and a replay would write them again."
                " A rebuild adds the record to the tables"
            )
        done |= rebuilt
        if step in done and given.uncertain:
            raise _ObstacleError(
                f"the app has run without {given.uncertain[0]}, so it is unknown whether that table"
                " has the record. A rebuild of the table adds it"
            )
        if step in done:
            return "a rebuild has processed the record, and nothing was left to do"
        if step is source.node:
            fuser = PartialFuser(f"replay of {step.name}", self._topology, self._sub_topology, done)
            run = self._bound(
                step, done, lambda: fuser.fuse_input(source), given, source.topic.name
            )
            row = message
        else:
            run, row = self._step_run(letter, given, source, step, message, done=done)
        before = {name: counts.copy() for name, counts in steps.items()}
        pipeline.writer.failures.expect_replay(step, message, letter.record.topic)
        run([row])
        pipeline.process_stages()
        added = {
            name: counts - before[name] if name in before else counts
            for name, counts in steps.items()
        }
        late = sorted(name for name, counts in added.items() if counts["late"])
        if late == [step.name] and step.time.has_windows and step.late_topic is None:
            raise _ObstacleError(f"its window in {step.name} has closed")
        if any(counts["dead_letters"] for counts in added.values()):
            return "it failed again, and is a new letter"
        if late:
            return f"it was late for {', '.join(late)}: its window had closed"
        return self._late_downstream(step, given.time_ms)

    def _find(self, letter: Letter) -> tuple[Source, Node]:
        given = letter.input
        place = place_of(letter, self._topology, self._counts)
        if letter.obstacle:
            raise _ObstacleError(letter.obstacle)
        if letter.sink_record:
            raise _ObstacleError(f"the app no longer has the sink {letter.step}")
        if place is None:
            raise _ObstacleError("it does not name its source record or its task")
        sources = self._sub_topology.entries
        source = next((source for source in sources if source.topic.name == place[0]), None)
        if source is None and is_outbox_topic(place[0]):
            raise _ObstacleError(
                f"no step {letter.step} gets these events any more; to replay it, give the step that name again"
            )
        if source is None or place[1] != self._pipeline.id.partition:
            raise _ObstacleError(f"the app does not read {place[0]}-{place[1]}")
        roots = [root.node for root in ([source] if letter.origin else sources)]
        candidates = {
            node
            for node, _ in routes(self._sub_topology, roots)
            if node.name == letter.exact_step
            and (given is None or node.replay_role == given.role.removeprefix(BACKFILL_ROLE))
        }
        # A repartition topic's reader, a sink or a `by=` function may have the name of a step.
        if usable := {node for node in candidates if node.takes_replays}:
            candidates = usable
        elif source.node in candidates and source.node.decodes_stream:
            if source.is_repartition and not source.route:
                raise _ObstacleError(f"it could not be read from the internal topic {place[0]}")
            return source, source.node
        if not candidates:
            raise _ObstacleError(f"no step {letter.step} gets the records of {place[0]}")
        if not usable:
            raise _ObstacleError(NOT_A_RECORD)
        if len(candidates) > 1:
            raise _ObstacleError(f"several steps are named {letter.step}")
        return source, candidates.pop()

    def _infer_input(
        self, letter: Letter, source: Source, step: Node, message: LetterMessage | None
    ) -> StepInput:
        """Work out the step's input for a letter that has only the source record."""
        assert message is not None, "it has a place"
        app = self._topology.app
        topic = source.node.topic
        trace = letter.field("stacktrace")
        if name_and_version(app).version > 1:
            raise _ObstacleError("it does not say which version of the app wrote it")
        is_generator = step.record_function is not None and not step.passes_on
        is_result = step.buffers and f'"<flowlog {step.name}>"' in trace
        if (
            step is source.node
        ):  # It answers for the partitioners of the topics that it is copied to.
            is_result = any(sink_topic.partitioner for sink_topic in step.sink_topics)
        if is_generator or is_result or letter.field("exception") in _NOT_RAISED_BY_STEPS:
            raise _ObstacleError("the step may have emitted results for this record")
        if source.is_repartition and not source.route and not letter.field("timestamp"):
            raise _ObstacleError(f"it does not say which form its key of {topic.name} has")
        time_ms = message.timestamp()[1]
        if step is not source.node:
            nodes = [node for node, _ in routes(self._sub_topology, [source.node])]
            is_rekeyed = any(
                node.changes_key and node.keeps_values and node is not step and reaches(node, step)
                for node in nodes
            )
            if is_rekeyed or not gets_source_value(self._sub_topology, topic.name, step):
                raise _ObstacleError(f"{NOT_KEPT}: the letter has only the source record")
            if topic.timestamp_of is not None and letter.value is not None:
                try:
                    time_ms = topic.timestamp_of(topic.value_serde.decode(letter.value))
                except Exception as error:
                    raise _ObstacleError(f"its time cannot be read: {error!s:.200}") from error
        return StepInput(app, topic.name, message.partition(), time_ms=time_ms)

    def _step_run(
        self,
        letter: Letter,
        given: StepInput,
        source: Source,
        step: Node,
        message: Any,
        *,
        done: frozenset[Node],
    ) -> tuple[Callable[[Sequence[Any]], None], Any]:
        """The chain that begins at the step, and the row for it."""
        serde: Serde[Any] | None
        if given.value is UNSET and is_outbox_topic(given.topic):  # The step may have moved since.
            given = replace(given, value=letter.value)
        if given.value is UNSET:
            if not gets_source_value(self._sub_topology, source.topic.name, step):
                raise _ObstacleError(f"{NOT_KEPT}: another step has been put before it")
            raw = letter.value
            serde = source.topic.value_serde
            form = source.topic.name
        else:
            try:
                raw = given.value
                serde = kept_serde(step)
                form = "<kept>"
            except TypeError as error:
                raise _ObstacleError(str(error)) from error
        if raw is None:
            serde = None
            form = "<delete>"
        headers: Headers = letter.headers if given.headers is UNSET else given.headers
        if source.is_repartition:
            headers = tuple(header for header in headers if header[0] not in _TRANSPORT_HEADERS)
        key = letter.key if given.key is UNSET else given.key
        run = self._bound(
            step,
            (form, done),
            lambda: replay_chain(self._topology, self._sub_topology, step, serde, done),
            given,
        )
        return run, (key, raw, given.time_ms, message, list(headers) or None)

    def _bound(
        self,
        step: Node,
        form: Hashable,
        chain: Callable[[], OperatorChain],
        given: StepInput,
        topic: str = "",
    ) -> Callable[[Sequence[Any]], None]:
        key = step, (form, given.only)
        if key not in self._runs and given.only:
            self._runs[key] = self._pipeline.chains.bind_silent(chain(), step, given.only)
        elif key not in self._runs:
            self._runs[key] = self._pipeline.chains.bind_replay(chain(), step, topic)
        return self._runs[key]

    def _late_downstream(self, step: Node, time_ms: int) -> str:
        """A note if the record may be late for later steps, or else an empty text.

        What happens after an async call, or in another task, is not known yet.
        """
        behind_ms = self._pipeline.time.stream_time_ms - time_ms
        writers = (written.node for written in self._sub_topology.writes)
        in_later_tasks = steps_from(
            *(child for writer in writers if reaches(step, writer) for child in writer.children)
        )
        graces_ms = (node.time.lateness_ms for node in in_later_tasks)
        is_at_risk = any(
            grace_ms is not None and behind_ms > grace_ms for grace_ms in graces_ms
        ) or (
            self._pipeline.lifecycle.state.is_waiting
            and any(
                node.time.has_windows and reaches(step, node) for node in self._sub_topology.stores
            )
        )
        return "it may be late for the windows of later steps" if is_at_risk else ""

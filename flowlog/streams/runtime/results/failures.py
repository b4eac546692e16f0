"""What a task does with a record whose step raised: stop, skip, or the dead-letter topic.

Dead letters carry the source record's key and value, its headers, and the headers of KIP-1034:
`__streams.errors.exception`, `.message`, `.stacktrace`, `.topic`, `.partition`, `.offset`; and
`.step`, `.timestamp` and `.input` (a `StepInput`), which are ours. `small_letters` adds `.omitted`.

A table's update, a closed window or a timer has no source record. Its dead letter has the key and
the value that failed, and no topic, partition or offset. So has that of a changing row; see `failed_rows`.
"""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from flowlog.base.code_files import is_installed_file, is_library_file
from flowlog.base.logs import shortened
from flowlog.errors import first_cause
from flowlog.registry.errors import RegistryError
from flowlog.streams.activity.report import ErrorReport
from flowlog.streams.errors import ProcessingError, StateError
from flowlog.streams.on_error import SKIP, STOP, Dlq, OnError
from flowlog.streams.operators.rows import ROW_KEY, ROW_TIMESTAMP, ROW_VALUE
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.ports import OUT_KEY, OUT_TIMESTAMP, OutRow
from flowlog.streams.records import Tombstone, Windowed
from flowlog.streams.serdes.round_trip import NotStorableError
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.stored.dead_letters import BACKFILL_ROLE, INPUT_HEADER, PREFIX, StepInput
from flowlog.streams.stored.failures import DeferredError, skip_note
from flowlog.streams.topology.graph.names import dlq_topic, failure_topic
from flowlog.streams.topology.graph.nodes import MapNode, Node, StoreNode
from flowlog.streams.topology.graph.nodes.empty_totals import excuses_failure, follows_total
from flowlog.streams.topology.operator_chain import Given
from flowlog.streams.topology.upkeep.failed_rows import readable_row

from .counters import Outcome, Tally
from .outputs import Outputs
from .step_inputs import HAS_EFFECTS, StepInputs

log: Final = logging.getLogger("flowlog.streams.runtime.tasks.failures")
EXCERPT_CHARACTERS: Final = 4_000
REPORTED_CHARACTERS: Final = 500
OWN_CODE: Final = str(Path(__file__).parents[2])


class StoredError(Exception):
    """A stand-in for a step's exception, of which only the texts are left."""

    place = ""

    @classmethod
    def like(cls, kind: str, message: str, trace: str, place: str) -> Exception:
        error: Exception = type(kind, (cls,), {"place": place})(message)
        if trace:
            error.add_note(trace)
        return error


class Failures:
    """A task's handler of failed records.

    It applies each step's error policy and counts the failures.
    """

    def __init__(
        self, app: str, default: OnError, outputs: Outputs, tally: Tally, inputs: StepInputs
    ) -> None:
        self._tally = tally
        self._app = app
        self.default = default
        self._outputs = outputs
        self._inputs = inputs
        self._replay: tuple[Node, Any, Dlq] | None = None
        self.is_erased: Callable[[Node | None, bytes | None, Any], bool] = lambda *_: False
        """See `OldRecords.is_old_failure`."""
        self.postpone: Callable[[Exception, Node, Given], bool] = lambda *_: False
        """See `Unreported.postpone`."""
        self.look_up: Callable[[StoreNode, bytes], tuple[Any, int]] = lambda *_: (None, -1)
        """Returns a key's row in a table of the task, and its time."""

    def expect_replay(self, step: Node, message: Any, topic: str) -> None:
        """If this message fails in this step it becomes a letter again, whatever the step's policy."""
        self._replay = step, message, Dlq(topic)

    def end_replay(self) -> None:
        """The task takes input again."""
        self._replay = None

    def handle(
        self,
        error: Exception,
        step: Node | None,
        message: Any,
        row: Sequence[Any] | None = None,
        serde: Serde[Any] | None = None,
        given: Given | str = HAS_EFFECTS,
        *,
        only: tuple[str, ...] = (),
        may_wait: bool = True,
    ) -> None:
        """Skip the record or send it to the dead-letter topic.

        `row` begins with key, value and timestamp; it stands in where there is no message. `serde`
        is that of its value, if known. `given`: the step's record, or why it cannot be replayed.
        `only`: see `StepInput`. `may_wait`: the row may be only passing.

        Raises:
            ProcessingError: the step's policy is to stop.
            StateError: no record is to blame: the state cannot be read.
            RegistryError: nor is one here.
        """
        message = source_message(message)
        policy = self.policy_of(step)
        if self._replay and not isinstance(policy, Dlq):
            replayed_step, replayed_message, replay_policy = self._replay
            if replayed_step is step and replayed_message is message:
                policy = replay_policy
        if isinstance(error, DeferredError) and not isinstance(policy, Dlq):
            policy = SKIP
        goes_on = isinstance(error, NotStorableError) and policy != STOP
        if isinstance(error, ProcessingError | StateError | RegistryError) and not goes_on:
            raise error
        if may_wait and step and isinstance(given, Given) and self.postpone(error, step, given):
            return
        if step and isinstance(given, Given) and self._is_due_to_empty_total(step, given):
            return
        key = given.key if isinstance(given, Given) else None
        if policy != STOP and self.is_erased(step, key, message):
            self._tally.steps["?" if step is None else step.name]["dropped"] += 1
            return
        source = message
        if step and isinstance(given, Given) and (readable := readable_row(step, given, message)):
            row = readable
            message = None
        text = self._describe(error, step, message, row[ROW_KEY] if row else None)
        log.debug("%s", text, exc_info=error)
        name = "?" if step is None else step.name
        outcome: Outcome
        if policy == SKIP or (message is None and row is None and isinstance(policy, Dlq)):
            outcome = "skipped"
            log.warning("skipped: %s", text)
            note = (
                None,
                None,
                time.time_ns() // 1_000_000,
                skip_note(error, name, source, row),
                None,
            )
            if not only:  # A rebuild must not take the record for one that all tables lack.
                self._outputs.append_to(failure_topic(self._app))(note)
        elif isinstance(policy, Dlq):
            outcome = "dead_letters"
            log.warning("dead letter: %s", text)
            kept = self._inputs.describe(step, source, given)
            if only:
                kept = msgspec.structs.replace(kept, only=only, role=BACKFILL_ROLE + kept.role)
            letter = dead_letter(
                error, "" if step is None else step.public_name, message, row or (), serde, kept
            )
            if shown := self._inputs.readable_value(message):
                letter = letter[OUT_KEY], shown, *letter[OUT_TIMESTAMP:]
            self._outputs.append_to(policy.topic or dlq_topic(self._app))(letter)
        else:
            raise ProcessingError(text, place=line_of_user(error)) from error
        self._tally.steps[name][outcome] += 1
        self._tally.errors[name].append(_report(error, name, outcome, message, row, serde))

    def _is_due_to_empty_total(self, step: Node, given: Given) -> bool:
        """Whether the step would not have been called if totals had no row before their input."""
        if any(
            excuses_failure(step, parent, given.value, given.time_ms) for parent in step.parents
        ):
            return True
        if not (isinstance(step, MapNode) and step.table and step.is_inner and given.key):
            return False
        if not follows_total(step.table):
            return False
        try:
            row, time_ms = self.look_up(step.table, given.key)
        except Exception:  # The lookup itself is what has failed.
            return False
        return row is not None and excuses_failure(step, step.table, row, time_ms)

    def strictest(self, steps: Iterable[Node]) -> Node | None:
        """The step whose policy is least willing to lose a record."""
        return min(steps, key=lambda step: _leniency(self.policy_of(step)), default=None)

    def policy_of(self, step: Node | None) -> OnError:
        """What happens to a record that fails in a step."""
        if step is None:
            return self.default
        if step.on_error is not None:
            return step.on_error
        if step.decodes_stream:  # decoding is part of the steps that read
            policies = [child.on_error or self.default for child in step.children]
            return min(policies, key=_leniency, default=self.default)
        return self.default

    def _describe(
        self, error: Exception, step: Node | None, message: Any, key: bytes | None
    ) -> str:
        place = "?" if step is None else step.public_name
        where = "" if message is None else f" at {_place_of(message)}"
        if message is None and key is not None:
            where = f" for key {_key_text(key, step)}"
        reason = " ".join(excerpt(f"{type(error).__name__}: {error}").split())
        return f"{self._app}/{place}{where}: {reason}"


def _key_text(key: bytes, step: Node | None) -> str:
    serde = step.parents[0].key_serde if step is not None and step.parents else None
    with suppress(Exception):  # A step in between may have set another key.
        if serde is not None and isinstance(windowed := serde.decode(key), Windowed):
            return f"{windowed.key!r} in the window from {windowed.start} ms"
    return repr(key.decode(errors="replace"))


def _leniency(policy: OnError) -> int:
    """How willing a policy is to lose a record, from 0 to 2.

    A record that no step can read is lost to all of them, so the strictest policy applies.
    """
    return 2 if policy == SKIP else int(isinstance(policy, Dlq))


def dead_letter(
    error: Exception,
    step: str,
    message: Any,
    row: Sequence[Any],
    serde: Serde[Any] | None,
    kept: StepInput,
    *,
    place: str = "",
) -> OutRow:
    """The dead letter for a failed record.

    `place`: where a connector's row is, such as a file and line.
    """
    fields = {
        "exception": type(error).__qualname__,
        "message": f"{place}: {error}" if place else str(error),
        "stacktrace": "".join(traceback.format_exception(error)),
        "step": step,
    }
    if message is None:
        key = row[ROW_KEY]
        value = _encoded(row[ROW_VALUE], serde)
        timestamp_ms = row[ROW_TIMESTAMP]
        headers = []
    else:
        key = message.key()
        value = message.value()
        timestamp_ms = message.timestamp()[1]
        headers = [header for header in message.headers() or () if header[0] != PREFIX + "omitted"]
        fields["topic"] = message.topic()
        fields["partition"] = str(message.partition())
        fields["offset"] = str(message.offset())
    fields["timestamp"] = str(timestamp_ms)
    headers += [(PREFIX + name, excerpt(text).encode()) for name, text in fields.items()]
    headers.append((INPUT_HEADER, msgspec.json.encode(kept)))
    # With its event time, retention could delete it at once, or the topic refuse it.
    return key, value, time.time_ns() // 1_000_000, headers, None


def _report(
    error: Exception,
    step: str,
    outcome: Outcome,
    message: Any,
    row: Sequence[Any] | None,
    serde: Serde[Any] | None,
) -> ErrorReport:
    topic = partition = offset = key = value = None
    if message is not None:
        topic = message.topic()
        partition = message.partition()
        offset = message.offset()
        key = message.key()
        value = message.value()
    elif row:
        key = row[ROW_KEY]
        value = _encoded(row[ROW_VALUE], serde)
    return ErrorReport(
        at_ms=time.time_ns() // 1_000_000,
        step=step,
        outcome=outcome,
        error=shortened(excerpt(f"{type(error).__name__}: {error}"), REPORTED_CHARACTERS),
        place=excerpt(line_of_user(error)),
        topic=topic,
        partition=partition,
        offset=offset,
        key=_beginning(key),
        value=_beginning(value),
    )


def _beginning(data: bytes | None) -> str | None:
    if data is None:
        return None
    text = data[:REPORTED_CHARACTERS].decode(errors="backslashreplace")
    more = len(data) - REPORTED_CHARACTERS
    return f"{text}...({more:,} more)" if more > 0 else text


def excerpt(text: str) -> str:
    """Shorten and escape an error's text, which may quote a huge value or half a character."""
    if len(text) > 2 * EXCERPT_CHARACTERS:
        text = f"{text[:EXCERPT_CHARACTERS]} ... {text[-EXCERPT_CHARACTERS:]}"
    return text.encode(errors="backslashreplace").decode()


def _encoded(value: Any, serde: Serde[Any] | None) -> bytes | None:
    """A value as its serde writes it. It may not be of that type: then as JSON, or its `repr`."""
    if value is None or value is Tombstone:
        return None
    if isinstance(value, bytes):
        return value
    if serde is not None:
        with suppress(Exception):
            return serde.encode(value)
    try:
        if hasattr(value, "model_dump_json"):
            value = value.model_dump_json()
        return value.encode() if isinstance(value, str) else msgspec.json.encode(value)
    except TypeError, ValueError, OverflowError, RecursionError:
        return ascii(value).encode()


def line_of_user(error: BaseException) -> str:
    """The innermost line in the traceback that is not flowlog's; "" if there is none.

    If that is a library's, the app's own line follows: "decoder.py:355, called from shop.py:12".
    """
    if isinstance(error, StoredError):
        return error.place
    lines = [
        (frame.f_code.co_filename, number)
        for raised in (error, first_cause(error))
        for frame, number in traceback.walk_tb(raised.__traceback__)
        if not frame.f_code.co_filename.startswith(("<flowlog", OWN_CODE))
    ]
    of_app = [line for line in lines if not is_library_file(line[0])]
    if not of_app:  # An app that is installed as a package is the first code that flowlog calls.
        installed = [line for line in lines if is_installed_file(line[0])]
        of_app = [line for line in installed if line[0] == installed[0][0]]
    shown = dict.fromkeys([*lines[-1:], *of_app[-1:]])
    return ", called from ".join(f"{Path(file).name}:{number}" for file, number in shown)


def _place_of(message: Any) -> str:
    return f"{message.topic()}-{message.partition()}@{message.offset()}"

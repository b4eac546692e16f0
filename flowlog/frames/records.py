"""SQL and dataframes: decodes a topic's records into typed Arrow columns.

Its input is *raw* batches: Arrow batches whose keys and values are still bytes.
"""

from __future__ import annotations

import pickle
import threading
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass, field
from typing import Any, Final, Literal

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from flowlog.errors import FlowlogError
from flowlog.schema.inference import FieldPath
from flowlog.schema.value_reading import MISFITS

from . import stray_bytes
from .caveats import Caveat
from .fast_columns import fast_columns
from .formats import DELETED, READS_JSON, Format, Formats, is_outage
from .json_values import object_decoder
from .keys import KeyLayout, text_keys
from .layout import COLUMNS_MAX, Fields, Layout, MisfitError, ValueColumn
from .published import SourceTypes
from .raw import HEADERS
from .source import TIME
from .value_arrays import text_array

OnError = Literal["fail", "null"]

UNDECODED: Final = ("_key_base64", "_value_base64")
"""A scan that names these columns gets the bytes that could not be decoded there."""
_OWN: Final = {
    "_timestamp": TIME,
    "_partition": pa.int32(),
    "_offset": pa.int64(),
    "_headers": HEADERS,
    "_deleted": pa.bool_(),
}
_TIME_MAX_MS: Final = 2**63 // 1000 - 1


class UndecodedError(FlowlogError):
    """The error raised when a record's `part`, its "key", "value" or "timestamp", cannot be decoded."""

    def __init__(self, message: str, part: str, topic: str, *, partition: int, offset: int) -> None:
        super().__init__(message, code="INVALID_RECORD")
        self.part = part
        self.topic = topic
        self.partition = partition
        self.offset = offset


@dataclass(frozen=True, slots=True)
class TopicOptions:
    """The options for decoding a topic.

    on_error: with "null", what cannot be decoded is null, and the watch gets a warning.
    samples_all: find the columns from all records, at the price of reading them twice.
    keeps_text: what is declared as text stays text, even if all of it spells dates or times.
    """

    key: Format = "auto"
    value: Format = "auto"
    on_error: OnError = "fail"
    samples_all: bool = False
    columns_max: int = COLUMNS_MAX
    keeps_text: bool = False


@dataclass(slots=True)
class Plan:
    """The columns that one scan converts, and counts of the keys and values that it could not decode."""

    schema: Any
    values: list[str]
    finds_new_fields: bool
    on_error: OnError
    bad_counts: Counter[str] = field(default_factory=Counter)
    first_problems: dict[str, str] = field(default_factory=dict)
    """Like the counts, by "key", "value" or "timestamp"."""


class RecordColumns:
    """A converter of one topic's raw batches to typed columns. Any thread may call it."""

    def __init__(
        self,
        topic: str,
        formats: Formats,
        options: TopicOptions,
        types: SourceTypes,
        sample: Sequence[Any],
    ) -> None:
        """The raw batches in `sample` show the formats."""
        keys, values = (
            [data for raw in sample for data in raw[part].drop_null().to_pylist()]
            for part in ("key", "value")
        )
        self.reading = formats.value_reading(values, options.value, types.value)
        self.layout = Layout(
            topic,
            ["_key", *_OWN, *UNDECODED],
            self.reading.type,
            options.columns_max,
            keeps_text=options.keeps_text,
        )
        key = options.key
        if key == "auto" and self.reading.format == "debezium":
            key = "debezium"
        declared = formats.key_reading(keys, key, types.key)
        is_text = key in ("auto", "text", "any", "raw")
        self._key = KeyLayout(topic, declared, is_text=is_text, is_bytes=key == "bytes")
        self._decode_key = stray_bytes.key_decoder(formats.key_decoder(key), key, keys)
        self._decode_value = stray_bytes.value_decoder(self.reading, options.value)
        self._topic = topic
        self._types = types
        self._formats = formats
        self._decoding = threading.Lock()

    @property
    def schema(self) -> Any:
        """The values' columns, then the record's."""
        return pa.schema(
            [
                *(column.field for column in self.layout.columns.values()),
                self._key.field,
                *_OWN.items(),
            ]
        )

    def copy(self) -> RecordColumns:
        """A copy that learns on its own."""
        other = copy(self)
        other.layout = pickle.loads(pickle.dumps(self.layout))  # Much faster than `deepcopy`.
        other._key = deepcopy(self._key)
        return other

    def presume_unmixed(self, sample: Sequence[Any]) -> None:
        """See `Layout.presume_unmixed`."""
        if any(caveat.kind for caveat in self.layout.caveats()):
            plan = self.plan(None, True, "null")
            self.layout.presume_unmixed(
                [row for raw in sample for row in self._rows(raw, plan, {})]
            )

    def plan(self, names: Sequence[str] | None, finds_new_fields: bool, on_error: OnError) -> Plan:
        """The plan for a scan of these columns, or all."""
        schema = self.schema
        if names is not None:
            schema = pa.schema(
                [(n, pa.string()) if n in UNDECODED else schema.field(n) for n in names]
            )
        values = [name for name in schema.names if name in self.layout.columns]
        return Plan(schema, values, finds_new_fields, on_error)

    def learn(self, raw: Any, *, is_sample: bool = False) -> list[ValueColumn]:
        """Widen the columns to hold these records. Those that cannot be decoded are passed over.

        Returns as `Layout.learn`.
        """
        plan = self.plan(None, True, "null")
        self._key.learn_typed(raw["key"])
        if not self._key.is_typed:
            try:
                self._keys(raw, plan)
            except MisfitError:
                self._key.plain_type = pa.binary()
        with self._decoding:
            if not (
                is_sample or self.layout.awaits_evidence or self._fast_values(raw, plan) is None
            ):
                return list(self.layout.columns.values())
            fitted = self.layout.learn(self._rows(raw, plan, {}), is_sample=is_sample)
            self.layout.settle()
            return fitted

    def caveats(self) -> list[Caveat]:
        with self._decoding:
            return [*self._types.caveats, *self.layout.caveats(), *self._key.caveats()]

    def interpreted(self) -> list[str]:
        return self.layout.interpreted() + ["_key"] * self._key.is_typed

    def respelled(self) -> dict[FieldPath, str]:
        with self._decoding:
            return self.layout.respelled()

    def map_keys(self) -> dict[tuple[str, ...], set[str]]:
        with self._decoding:
            return deepcopy(self.layout.map_keys)

    def read_as_stored(self, names: Collection[str]) -> None:
        self.layout.read_as_stored(names)
        self._key.is_read_as_stored = "_key" in names

    def convert(self, raw: Any, plan: Plan) -> Any:
        """A batch of `plan.schema`.

        Raises:
            MisfitError: see there.
            FlowlogError: INVALID_RECORD, or the registry is away.
        """
        names = plan.schema.names
        arrays = {
            "_partition": raw["partition"],
            "_offset": raw["offset"],
            "_headers": raw["headers"],
            "_deleted": raw["value"].is_null(),
            **{name: pa.nulls(len(raw), pa.string()) for name in UNDECODED if name in names},
        }
        if "_timestamp" in names:
            arrays["_timestamp"] = self._times(raw, plan)
        if "_key" in names:
            arrays |= self._keys(raw, plan)
        hides_deletes = self.reading.format == "debezium"
        if plan.values or plan.finds_new_fields or (hides_deletes and "_deleted" in names):
            found = self._fast_values(raw, plan)
            with self._decoding:
                for name, array in (found or {}).items():
                    self.layout.note_map_keys(name, array)
            arrays |= self._slow_values(raw, plan) if found is None else found
        if not names:
            return raw.select([])
        return pa.record_batch([arrays[name] for name in names], schema=plan.schema)

    def _times(self, raw: Any, plan: Plan) -> Any:
        times = raw["timestamp_ms"]
        is_far = pc.greater(times, _TIME_MAX_MS)
        with self._decoding:
            for at in pc.indices_nonzero(is_far).to_pylist():
                self._report(raw, at, "timestamp", f"{times[at]} ms is too far ahead", plan)
        times = pc.if_else(pc.or_(is_far, pc.equal(times, -1)), None, times)
        return times.cast(pa.timestamp("ms", "UTC")).cast(TIME)

    def _keys(self, raw: Any, plan: Plan) -> dict[str, Any]:
        arrays = {"_key": self._key.fast_array(raw["key"])}
        if arrays["_key"] is None:
            with self._decoding:
                if self._key.is_typed:
                    return {"_key": self._key.typed_array(raw["key"])}
                arrays["_key"] = text_keys(
                    self._decoded(raw, "key", self._decode_key, plan, arrays)
                )
        return arrays

    def _fast_values(self, raw: Any, plan: Plan) -> dict[str, Any] | None:
        values = raw["value"]
        known = self.layout.columns
        columns = [known[name] for name in plan.values]
        if self.reading.format in ("text", "bytes") and columns:
            with suppress(*MISFITS):
                if self.reading.format == "bytes":
                    return {"value": values.cast(pa.binary())}
                return {"value": text_array(columns[0].type, values.cast(pa.string()))}
        keys = [column.key for column in known.values()] if plan.finds_new_fields else None
        return fast_columns(values, self.reading.format, self._formats, columns, keys)

    def _slow_values(self, raw: Any, plan: Plan) -> dict[str, Any]:
        arrays: dict[str, Any] = {}
        with self._decoding:
            rows = self._rows(raw, plan, arrays)
            if plan.finds_new_fields:
                self.layout.check_fields(rows)
            return arrays | {name: self.layout.array(name, rows) for name in plan.values}

    def _rows(self, raw: Any, plan: Plan, arrays: dict[str, Any]) -> list[Fields]:
        """The fields of each value.

        It adds the record's own columns that decoding shows to `arrays`.
        """
        layout = self.layout
        keys = None if plan.finds_new_fields else tuple(layout.columns[n].key for n in plan.values)
        if self.reading.format in READS_JSON and not layout.has_defaults(keys):
            with suppress(*MISFITS, msgspec.DecodeError, RecursionError):
                return list(map(object_decoder(keys), raw["value"].fill_null(b"{}").to_pylist()))
        values = self._decoded(raw, "value", self._decode_value, plan, arrays)
        deleted = pa.array([value is DELETED for value in values], pa.bool_())
        arrays["_deleted"] = pc.or_(raw["value"].is_null(), deleted)
        return [{} if value is DELETED else layout.fields_of(value) for value in values]

    def _decoded(
        self,
        raw: Any,
        part: str,
        decode: Callable[[bytes], Any],
        plan: Plan,
        arrays: dict[str, Any],
    ) -> list[Any]:
        decoded: list[Any] = []
        undecoded = {}
        for data in raw[part].to_pylist():
            try:
                decoded.append(None if data is None else decode(data))
            except Exception as error:  # each library has errors of its own
                if is_outage(error):
                    raise
                self._report(raw, len(decoded), part, str(error) or type(error).__name__, plan)
                undecoded[len(decoded)] = b64encode(data)
                decoded.append(None)
        if undecoded:
            arrays[f"_{part}_base64"] = pa.array(map(undecoded.get, range(len(raw))), pa.string())
        return decoded

    def _report(self, raw: Any, at: int, part: str, problem: str, plan: Plan) -> None:
        partition = raw["partition"][at].as_py()
        offset = raw["offset"][at].as_py()
        place = f"at offset {offset} of {self._topic}-{partition}"
        if plan.on_error == "fail":
            message = f"the {part} {place} cannot be decoded: {problem}"
            raise UndecodedError(message, part, self._topic, partition=partition, offset=offset)
        plan.bad_counts[part] += 1
        plan.first_problems.setdefault(part, f"{place}: {problem}")

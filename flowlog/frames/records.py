"""The columns of a topic: from raw batches to typed ones."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.errors import FlowlogError

from .formats import DELETED, Decode, Format, Formats, is_outage
from .json_columns import parse_objects
from .layout import Fields, Layout, ValueColumn, fields_of
from .raw import HEADERS
from .shapes import as_json
from .source import TIME, Mixed

OnError = Literal["fail", "null"]

_OWN: Final = {
    "_key": pa.string(),
    "_timestamp": TIME,
    "_partition": pa.int32(),
    "_offset": pa.int64(),
    "_headers": HEADERS,
    "_deleted": pa.bool_(),
}
_TIME_MAX_MS: Final = 2**63 // 1000 - 1


class MisfitError(Exception):
    """The records do not fit the columns, for this reason."""


@dataclass(slots=True)
class Plan:
    """What one scan converts, and the keys and values that it could not decode."""

    schema: Any
    values: list[ValueColumn]
    is_strict: bool
    """Whether all fields are read, so that a new one shows."""
    on_error: OnError
    bad_count: int = 0
    first_problem: str = ""


class RecordColumns:
    """Converts the batches of one topic. Any thread may call it."""

    def __init__(
        self, topic: str, formats: Formats, key: Format | Decode, value: Format | Decode
    ) -> None:
        """`value` is not "auto"."""
        self.layout = Layout(topic, _OWN)
        self._topic = topic
        self._key_format, self._value_format = key, value
        if key == "auto" and value == "debezium":
            self._key_format = key = "debezium"
        self._decode_key = key if callable(key) else formats.key_decoder(key)
        self._decode_value = value if callable(value) else formats.value_decoder(value)
        self._key_type = pa.binary() if key == "bytes" else pa.string()
        self._decoding = threading.Lock()

    @property
    def schema(self) -> Any:
        """The values' columns, then the record's."""
        own = {**_OWN, "_key": self._key_type}
        return pa.schema([*(one.field for one in self.layout.columns.values()), *own.items()])

    def plan(self, names: Sequence[str] | None, finds_new_fields: bool, on_error: OnError) -> Plan:
        """For a scan of these columns, or all."""
        schema, known = self.schema, self.layout.columns
        if names is not None:
            schema = pa.schema([schema.field(name) for name in names])
        values = [known[name] for name in schema.names if name in known]
        is_strict = finds_new_fields or any(_has_struct(one.field.type) for one in values)
        return Plan(schema, values, is_strict, on_error)

    def learn(self, raw: Any) -> bool:
        """Widen the columns to hold these records. Those that cannot be decoded are passed over.

        Returns whether the values fitted at once. Their digits are not noted then.
        """
        plan = self.plan(None, True, "null")
        with self._decoding:
            if self._fast_keys(raw) is None and self._slow_keys(raw, plan) is None:
                self._key_type = pa.binary()
            if self._fast_values(raw, plan) is not None:
                return True
            self.layout.learn(self._rows(raw, plan)[0])
            self.layout.settle()
            return False

    def mixed(self) -> list[Mixed]:
        """See `Source.mixed`."""
        with self._decoding:
            return self.layout.mixed()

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
        }
        if "_timestamp" in names:
            arrays["_timestamp"] = self._times(raw, plan)
        if "_key" in names:
            arrays["_key"] = self._keys(raw, plan)
        hides_deletes = self._value_format == "debezium" or callable(self._value_format)
        if plan.values or plan.is_strict or (hides_deletes and "_deleted" in names):
            found = self._fast_values(raw, plan)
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

    def _keys(self, raw: Any, plan: Plan) -> Any:
        if (keys := self._fast_keys(raw)) is None:
            with self._decoding:
                keys = self._slow_keys(raw, plan)
        if keys is None:
            raise MisfitError("the keys are not all text")
        return keys

    def _fast_keys(self, raw: Any) -> Any:
        keys = raw["key"]
        if self._key_type == pa.binary() or keys.null_count == len(keys):
            return keys.cast(self._key_type)
        if self._key_format not in ("auto", "text"):
            return None
        try:
            texts = keys.cast(pa.string())
        except pa.ArrowInvalid:
            return None
        return None if pc.any(pc.match_substring(keys, "\0")).as_py() else texts

    def _slow_keys(self, raw: Any, plan: Plan) -> Any:
        keys = self._decoded(raw, "key", self._decode_key, plan)
        if any(isinstance(key, bytes) for key in keys):
            return None
        return pa.array([None if key is None else _key_text(key) for key in keys], pa.string())

    def _fast_values(self, raw: Any, plan: Plan) -> dict[str, Any] | None:
        values = raw["value"]
        if self._value_format in ("json", "registry"):
            columns = list(self.layout.columns.values()) if plan.is_strict else plan.values
            return parse_objects(values, columns, allows_others=not plan.is_strict)
        if self._value_format in ("text", "bytes") and plan.values:
            kind = plan.values[0].field.type
            try:
                return {"value": values.cast(kind)} if kind in (pa.string(), pa.binary()) else None
            except pa.ArrowInvalid:
                return None
        return None

    def _slow_values(self, raw: Any, plan: Plan) -> dict[str, Any]:
        with self._decoding:
            rows, deleted = self._rows(raw, plan)
            self.layout.learn(rows)
            if change := self.layout.change(plan.values, counts_new_fields=plan.is_strict):
                raise MisfitError(change)
            arrays = {one.field.name: self.layout.array(one, rows) for one in plan.values}
        return arrays | {"_deleted": pc.or_(raw["value"].is_null(), pa.array(deleted, pa.bool_()))}

    def _rows(self, raw: Any, plan: Plan) -> tuple[list[Fields], list[bool]]:
        values = self._decoded(raw, "value", self._decode_value, plan)
        rows = [{} if one is DELETED else fields_of(one) for one in values]
        return rows, [one is DELETED for one in values]

    def _decoded(
        self, raw: Any, part: str, decode: Callable[[bytes], Any], plan: Plan
    ) -> list[Any]:
        decoded: list[Any] = []
        for data in raw[part].to_pylist():
            try:
                decoded.append(None if data is None else decode(data))
            except Exception as error:  # each library has errors of its own
                if is_outage(error):
                    raise
                self._report(raw, len(decoded), part, str(error) or type(error).__name__, plan)
                decoded.append(None)
        return decoded

    def _report(self, raw: Any, at: int, part: str, problem: str, plan: Plan) -> None:
        place = f"the {part} at offset {raw['offset'][at]} of {self._topic}-{raw['partition'][at]}"
        if plan.on_error == "fail":
            raise FlowlogError(f"{place} cannot be decoded: {problem}", code="INVALID_RECORD")
        plan.bad_count += 1
        plan.first_problem = plan.first_problem or f"{place}: {problem}"


def _key_text(key: Any) -> str:
    return as_json(key) if isinstance(key, dict | list | tuple | bool) else str(key)


def _has_struct(kind: Any) -> bool:
    return _has_struct(kind.value_type) if pa.types.is_list(kind) else pa.types.is_struct(kind)

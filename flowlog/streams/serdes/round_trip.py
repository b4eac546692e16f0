"""Serdes for an app's own paths: each value comes back the same, or is refused.

Those paths are repartition topics, stores, commands, events, outcomes, waiting calls and dead letters.
A loss would otherwise show only after a restart, or downstream of a repartition topic.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from itertools import chain
from typing import Any, Final, get_origin

import msgspec

from flowlog.base.logs import RARELY
from flowlog.schema.annotations import describe
from flowlog.streams.errors import StateError

from .dataclass_json import fast_decoder, fast_encoder, is_native
from .exact import proof_for, proof_with_shapes
from .field_serdes import FieldSerdes
from .losses import additions, is_unchanged, losses
from .originals import may_have_original
from .serde import Serde, own_serde_hint
from .shapes import (
    NO_SHAPE,
    Shape,
    has_originals,
    reshape,
    shape_of,
    shape_of_fields,
    split_padding,
    split_shape,
    with_padding,
    with_shape,
    with_unset_fields,
    without_shape,
)
from .typed_json import may_hold_datetimes, strict_form, type_name, types_in
from .unset_fields import may_have_unset_fields, unset_fields

log: Final = logging.getLogger("flowlog.streams")

ENCODING_ERRORS: Final = (
    TypeError,
    ValueError,
    OverflowError,
    RecursionError,
    msgspec.MsgspecError,
)
_WITH_UNSET_MAX_BYTES: Final = 900_000
"""A larger value goes without its unset fields, so that they never push it over Kafka's limit."""
TOO_LARGE_FOR_UNSET: Final = (
    "%s: a pydantic model is too large to note which of its fields were set, so all count as set"
)
_HOOKS: Final = ("__post_init__", "__attrs_attrs__")
_HINT: Final = (
    "make the value and its annotation agree. Use a dataclass with a typed field for every value, and"
    " name its exact class: Counter[str] for a Counter. Validators run on every read. A class that"
    f" JSON cannot hold takes a serde: {own_serde_hint('Model')}"
)


class NotStorableError(StateError):
    """The error for a value that would not be read back as it is.

    `on_error` applies to the record that made it.
    """

    def __init__(self, what: str, step: str, reason: object) -> None:
        code = "STATE_INVALID" if what == "state" else "VALUE_INVALID"
        super().__init__(f"a {what} of {step} cannot be stored: {reason}", code=code, hint=_HINT)


def with_round_trips(
    serde: Serde[Any],
    what: str,
    step: str,
    *,
    keeps_shapes: bool = False,
    is_output: bool = False,
) -> Serde[Any]:
    """A serde that checks every value, and raises `NotStorableError` for one that would change.

    Args:
        what: "state", "value", "command" or "event".
        keeps_shapes: see `shapes`; for stores, whose bytes no other program reads. Without it the
            bytes stay JSON, and keep no tuples.
        is_output: topics may get the bytes as they are. So they have no more than the time zones and
            `maxlen`s, and no serde of a field writes them.
    """
    if serde.on_own_paths is not None and what == "value" and not is_output:
        return serde.on_own_paths
    if not serde.needs_check:
        return serde
    encode = serde.encode_compactly or serde.encode
    if what == "value" and serde.encode_in_flight is not None:
        encode = serde.encode_in_flight
    decode = serde.decode
    is_json = serde.format == "json"
    keeps_shapes = keeps_shapes and is_json
    # Only a type that pydantic writes has `encode_in_flight`, and its rules are not msgspec's.
    is_msgspec = is_json and serde.encode_in_flight is None
    has_padding = is_json and not keeps_shapes and what != "state"
    has_padding = has_padding and _may_need_padding(serde, is_output=is_output)
    has_shapes = keeps_shapes or has_padding
    keeps_all = has_shapes and not is_output
    keeps_unset = keeps_all and not is_msgspec and may_have_unset_fields(serde.type)
    add_shape = with_shape if keeps_shapes else with_padding
    least_shape = None
    if not is_output and (field_serdes := FieldSerdes.of(serde)):
        encode = field_serdes.encoder(encode)
        decode = field_serdes.decoder(decode)
        # With another name, no bytes pass unchanged. With a shape, no reader takes a row for plain JSON.
        serde = replace(serde, name=f"{serde.name} with the serdes of its fields")
        least_shape = NO_SHAPE if keeps_shapes else None
    is_exact = proof_for(serde.type, in_json=is_msgspec)
    shaped = proof_with_shapes(serde.type) if is_msgspec and has_shapes else None
    has_native_codec = is_native(encode) and is_native(decode)
    # The native codec has tried `is_exact`, and `shaped` holds for all values for which that does.
    skips_exact = has_native_codec and shaped is not None
    fields = describe(serde.type).fields if has_shapes else ()
    time_fields = [field.name for field in fields if field.type.kind == "datetime"]

    def encode_and_check(value: Any) -> bytes:
        try:
            encoded = encode(value)
            if not skips_exact and is_exact(value):
                return encoded
            if shaped is not None and shaped.holds(value):
                shape = shape_of_fields(value, shaped.fields)
                return encoded if shape is None else add_shape(encoded, shape)
            after = decode(encoded)
            shape = checked_shape(value, encoded, after) or least_shape
            if keeps_unset and (unset := unset_fields(value, after)):
                whole = add_shape(encoded, with_unset_fields(shape, unset))
                if len(whole) <= _WITH_UNSET_MAX_BYTES:
                    return whole
                log.warning(TOO_LARGE_FOR_UNSET, step, extra=RARELY)
            return encoded if shape is None else add_shape(encoded, shape)
        except ENCODING_ERRORS as error:
            raise NotStorableError(what, step, error) from None

    def checked_shape(value: Any, encoded: bytes, after: Any) -> Shape | None:
        """The shape that makes the decoded `after` equal to the value. Raises NotStorableError."""
        if time_fields and (shape := shape_of_fields(value, time_fields)):
            # Mostly that is the whole shape, which saves the search for it.
            if is_unchanged(value, reshape(after, shape)):
                return shape
            after = decode(encoded)
        elif is_unchanged(value, after):
            return None
        shape = whole_shape(value, after) if has_shapes else None
        if shape is not None:
            after = reshape(after, shape)
            if is_unchanged(value, after):
                return shape
        added = () if is_output else additions(value, after, what)
        if loss := next(chain(losses(value, after, what, is_msgspec=is_msgspec), added), None):
            raise NotStorableError(what, step, loss)
        return shape

    def whole_shape(value: Any, after: Any) -> Shape | None:
        shape = shape_of(value, after, with_tuples=keeps_shapes, with_originals=keeps_all)
        if what == "state" and has_originals(shape):
            # Queries and later steps read the JSON alone. It must not change again with each read.
            again = shape_of(after, decode(encode(after)), with_originals=True)
            if has_originals(again):
                raise NotStorableError(what, step, _drift(value, after, is_msgspec=is_msgspec))
        return shape

    def decode_shaped(stored: bytes) -> Any:
        if 0 not in stored:
            return decode(stored)
        encoded, shape = split_shape(stored)
        return decode(encoded) if shape is None else reshape(decode(encoded), shape)

    def decode_padded(data: bytes) -> Any:
        if data[-1:] != b"\t":
            return decode(data)
        encoded, shape = split_padding(data)
        return decode(data) if shape is None else reshape(decode(encoded), shape)

    serde = replace(serde, has_padding=has_padding and not is_output)
    read = decode_shaped if keeps_shapes else decode_padded if has_padding else decode
    if has_native_codec:
        write = fast_encoder(serde.type, encode_and_check, only_exact=True)
        return replace(serde, encode=write, decode=fast_decoder(serde.type, read))
    return replace(serde, encode=encode_and_check, decode=read, encode_compactly=None)


def _drift(value: Any, after: Any, *, is_msgspec: bool) -> str:
    loss = next(losses(value, after, is_msgspec=is_msgspec), "it would not be read back")
    return f"{loss}, and its class changes it again on every read"


def _may_need_padding(serde: Serde[Any], *, is_output: bool) -> bool:
    classes = [get_origin(part) or part for part in types_in(serde.type)]
    if may_hold_datetimes(serde.type) or deque in classes:
        return True
    if is_output:
        return False
    if serde.encode_in_flight is not None:
        return True
    has_hooks = any(hasattr(cls, hook) for cls in classes for hook in _HOOKS)
    return has_hooks and any(map(may_have_original, describe(serde.type).walk()))


def plain_json_reader(serde: Serde[Any], step: str) -> Callable[[bytes], bytes]:
    """The function that turns a stored state into the JSON that queries and later steps get."""
    if FieldSerdes.of(serde) is None:
        return without_shape
    decode = with_round_trips(serde, "state", step, keeps_shapes=True).decode
    encode = serde.encode_compactly or serde.encode
    return lambda stored: encode(decode(stored)) if 0 in stored else stored


def checked_keys(serde: Serde[Any]) -> Serde[Any]:
    """A serde of JSON keys that raises TypeError for a key that would be read back as another."""
    if serde.format != "json":
        return serde
    encode = serde.encode
    decode = strict_form(serde.decode)

    def encode_and_check(key: Any) -> bytes:
        encoded = encode(key)
        try:
            if decode(encoded) == key:
                return encoded
        except ENCODING_ERRORS:
            pass  # It may hold a NaN, which `serde.decode` reads.
        try:
            loss: object = next(losses(key, serde.decode(encoded), "key"), None)
        except ENCODING_ERRORS as error:
            loss = error
        if loss is not None:
            raise TypeError(f"the key {key!r:.80} is not a {type_name(serde.type)}: {loss}")
        return encoded

    return replace(serde, encode=encode_and_check)

"""Serdes for what an app stores and reads back: each value comes back the same, or is refused.

A loss would otherwise show only after a restart, or downstream of a repartition topic.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import Any, Final, get_origin

import msgspec

from flowlog.schema.annotations import describe
from flowlog.streams.errors import StateError

from .dataclass_json import fast_decoder, fast_encoder, is_native
from .exact import proof_for, proof_with_shapes
from .losses import is_unchanged, losses
from .serde import Serde, own_serde_hint
from .shapes import (
    Shape,
    reshape,
    shape_of,
    shape_of_fields,
    split_padding,
    split_shape,
    with_padding,
    with_shape,
    with_unset_fields,
)
from .typed_json import may_hold_datetimes, strict_form, type_name, types_in
from .unset_fields import unset_fields

ENCODING_ERRORS: Final = (
    TypeError,
    ValueError,
    OverflowError,
    RecursionError,
    msgspec.MsgspecError,
)
_WITH_UNSET_MAX_BYTES: Final = 900_000
"""A larger value goes without its unset fields, so that they never push it over Kafka's limit."""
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
    keeps_unset: bool = False,
) -> Serde[Any]:
    """A serde that checks every value, and raises `NotStorableError` for one that would change.

    Args:
        what: "state" or "value".
        keeps_shapes: see `shapes`; for stores, whose bytes no other program reads. Without it the
            bytes stay JSON, and keep no tuples.
        keeps_unset: see `unset_fields`; for records on their way to a step, whose bytes are no
            output. `keeps_shapes` implies it.
    """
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
    keeps_unset = is_json and not is_msgspec and (keeps_shapes or keeps_unset)
    has_padding = (
        is_json and not keeps_shapes and (keeps_unset or _may_need_padding(serde.type, what))
    )
    add_shape = with_shape if keeps_shapes else with_padding
    has_shapes = keeps_shapes or has_padding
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
            shape = checked_shape(value, encoded, after)
            if keeps_unset and (unset := unset_fields(value, after)):
                whole = add_shape(encoded, with_unset_fields(shape, unset))
                if len(whole) <= _WITH_UNSET_MAX_BYTES:
                    return whole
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
        shape = shape_of(value, after, with_tuples=keeps_shapes) if has_shapes else None
        if shape is not None:
            after = reshape(after, shape)
            if is_unchanged(value, after):
                return shape
        if loss := next(losses(value, after, what, is_msgspec=is_msgspec), None):
            raise NotStorableError(what, step, loss)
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

    read = decode_shaped if keeps_shapes else decode_padded if has_padding else decode
    if has_native_codec:
        write = fast_encoder(serde.type, encode_and_check, only_exact=True)
        return replace(serde, encode=write, decode=fast_decoder(serde.type, read))
    return replace(serde, encode=encode_and_check, decode=read, encode_compactly=None)


def _may_need_padding(value_type: Any, what: str) -> bool:
    classes = (get_origin(part) or part for part in types_in(value_type))
    return may_hold_datetimes(value_type) or (what == "value" and deque in classes)


def checked_keys(serde: Serde[Any]) -> Serde[Any]:
    """A serde of JSON keys that raises TypeError for a key that would be read back as another."""
    if serde.format != "json":
        return serde
    encode, decode = serde.encode, strict_form(serde.decode)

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

"""Serdes for what an app stores and reads back: each value comes back the same, or is refused.

A loss would otherwise show only after a restart, or behind a repartition topic.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

import msgspec

from flowlog.streams.errors import StateError

from .dataclass_json import fast_decoder, fast_encoder, is_native
from .exact import proof_for
from .losses import losses
from .serde import Serde
from .shapes import reshape, shape_in_padding, shape_of, split_shape, with_padding, with_shape
from .typed_json import may_hold_datetimes, strict_form, type_name

ENCODING_ERRORS: Final = (
    TypeError,
    ValueError,
    OverflowError,
    RecursionError,
    msgspec.MsgspecError,
)
_HINT: Final = (
    "make the value and its annotation agree. Use a dataclass with a typed field for every value, and"
    " no subclasses: dict(counter) instead of a Counter. Validators run on every read"
)


class NotStorableError(StateError):
    """A value would not be read back as it is. `on_error` applies to the record that made it."""

    def __init__(self, what: str, step: str, reason: object) -> None:
        code = "STATE_INVALID" if what == "state" else "VALUE_INVALID"
        super().__init__(f"a {what} of {step} cannot be stored: {reason}", code=code, hint=_HINT)


def with_round_trips(
    serde: Serde[Any], what: str, step: str, *, keeps_shapes: bool = False
) -> Serde[Any]:
    """A serde that checks every value, and raises `NotStorableError` for one that would change.

    Args:
        what: "state" or "value".
        keeps_shapes: see `shapes`; for stores, whose bytes no other program reads. Without it the
            bytes stay JSON, and keep only zones.
    """
    if not serde.needs_check:
        return serde
    encode = (serde.encode_in_flight if what == "value" else None) or serde.encode
    is_exact, decode = proof_for(serde.type), serde.decode
    is_json = serde.format == "json"
    keeps_shapes = keeps_shapes and is_json
    keeps_zones = is_json and not keeps_shapes and may_hold_datetimes(serde.type)

    def encode_and_check(value: Any) -> bytes:
        try:
            encoded = encode(value)
            if is_exact(value):
                return encoded
            after = decode(encoded)
            if keeps_shapes and (shape := shape_of(value, after)):
                encoded, after = with_shape(encoded, shape), reshape(after, shape)
            elif keeps_zones and (shape := shape_of(value, after, with_tuples=False)):
                encoded, after = with_padding(encoded, shape), reshape(after, shape)
            loss: object = next(losses(value, after, what), None)
        except ENCODING_ERRORS as error:
            loss = error
        if loss is not None:
            raise NotStorableError(what, step, loss)
        return encoded

    def decode_shaped(stored: bytes) -> Any:
        if 0 not in stored:
            return decode(stored)
        encoded, shape = split_shape(stored)
        return decode(encoded) if shape is None else reshape(decode(encoded), shape)

    def decode_padded(data: bytes) -> Any:
        shape = shape_in_padding(data) if data[-1:] == b"\t" else None
        return decode(data) if shape is None else reshape(decode(data), shape)

    read = decode_shaped if keeps_shapes else decode_padded if keeps_zones else decode
    if is_native(encode) and is_native(decode):
        write = fast_encoder(serde.type, encode_and_check, only_exact=True)
        return replace(serde, encode=write, decode=fast_decoder(serde.type, read))
    return replace(serde, encode=encode_and_check, decode=read)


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

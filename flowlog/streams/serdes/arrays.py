"""NumPy arrays in JSON. This module never imports NumPy: a program that has arrays has done so.

An array has three forms, and each of them is read:

    stored, or in flight   {"$array":"int8","shape":[1,2],"data":"AQI="}    its bytes, row by row
    in a query's answer    {"$array":"int8","shape":[1,2],"data":[[1,2]]}
    in the user's topics   [[1,2]]
"""

from __future__ import annotations

import json
import re
import struct
import sys
import typing
from binascii import a2b_base64
from collections.abc import Callable
from functools import cache, partial
from math import prod
from typing import Any, Final

_STORED: Final = re.compile(rb'(\{"\$array":"(\w+)","shape":(\[[\d,]*\]),"data":)"([\w+/=]*)"\}')
_PLAIN_KINDS: Final = "biufcmMSU"
"""The kinds of dtypes whose bytes are their whole values. Others hold pointers, or have fields."""
_STRUCT_CODES: Final = {
    b"bool": "?",
    b"int8": "b", b"int16": "h", b"int32": "i", b"int64": "q",
    b"uint8": "B", b"uint16": "H", b"uint32": "I", b"uint64": "Q",
    b"float16": "e", b"float32": "f", b"float64": "d",
}  # fmt: skip


def is_array_class(cls: Any) -> bool:
    """Whether a class is `numpy.ndarray` itself."""
    return cls is not None and cls is getattr(sys.modules.get("numpy"), "ndarray", None)


def stored_form(array: Any) -> dict[str, Any]:
    """An array as msgspec can write it. Raises TypeError if its bytes are not all that it holds."""
    if not is_array_class(type(array)):
        raise TypeError(f"a {type(array).__name__} would be read back as a plain array")
    return {"$array": _name_of(array.dtype), "shape": array.shape, "data": array.tobytes()}


@cache
def _name_of(dtype: Any) -> str:
    if dtype.kind not in _PLAIN_KINDS:
        raise TypeError(f"an array of dtype {dtype} cannot be encoded")
    return str(dtype)


def array_reader(annotation: Any) -> Callable[[Any], Any]:
    """A function from any form to an array. Lists get the dtype of an annotation like `NDArray[int8]`."""
    numpy = sys.modules["numpy"]
    declared = None
    for argument in typing.get_args(annotation)[1:]:
        for scalar_class in typing.get_args(argument):
            if scalar_class in numpy.sctypeDict.values():
                declared = numpy.dtype(scalar_class)

    def read(plain: Any) -> Any:
        try:
            if isinstance(plain, dict):
                return _from_object(numpy, plain)
            return _from_lists(numpy, plain, declared)
        except (KeyError, OverflowError) as error:  # msgspec adds the path only to a ValueError.
            raise ValueError(f"Invalid array: {error!r}") from None

    return read


def _from_object(numpy: Any, plain: dict[str, Any]) -> Any:
    dtype = numpy.dtype(plain["$array"])
    if dtype.kind not in _PLAIN_KINDS:
        raise TypeError(f"an array of dtype {dtype} cannot be decoded")
    data = plain["data"]
    if isinstance(data, str):
        array = numpy.frombuffer(bytearray(a2b_base64(data)), dtype)  # bytes would be read-only
    else:
        array = numpy.array(data, dtype)
    return array.reshape(plain["shape"])


def _from_lists(numpy: Any, plain: Any, declared: Any) -> Any:
    inferred = numpy.array(plain)
    if inferred.dtype.kind not in _PLAIN_KINDS:
        raise TypeError(f"Expected an array of numbers, got {plain!r:.60}")
    if declared is None or declared == inferred.dtype:
        return inferred
    array = numpy.array(plain, declared)
    if declared.kind in "biu" and array.tolist() != plain:
        raise TypeError(f"Expected an array of {declared}, got {plain!r:.60}")
    return array


def with_readable_arrays(encoded: bytes) -> bytes:
    """The same JSON, with its stored arrays of numbers in the form for queries."""
    return _STORED.sub(partial(_spelled_out, keeps_type=True), encoded)


def with_arrays_as_lists(encoded: bytes | None) -> bytes | None:
    """The same JSON, with its stored arrays of numbers in the form for topics. None is a delete."""
    if encoded is None:
        return None
    return _STORED.sub(partial(_spelled_out, keeps_type=False), encoded)


def _spelled_out(array_match: re.Match[bytes], *, keeps_type: bool) -> bytes:
    head, dtype_name, shape_text, data = array_match.groups()
    try:
        shape = json.loads(shape_text)
        layout = f"<{prod(shape)}{_STRUCT_CODES[dtype_name]}"
        items: list[Any] = list(struct.unpack(layout, a2b_base64(data)))
    except KeyError, ValueError, struct.error:  # It is no array of numbers.
        return array_match[0]
    if items:
        for length in reversed(shape):
            items = [items[start : start + length] for start in range(0, len(items), length)]
        [items] = items
    lists = json.dumps(items, separators=(",", ":")).encode()
    return head + lists + b"}" if keeps_type else lists

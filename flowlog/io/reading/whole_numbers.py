"""Source connectors: reads `12.0` in JSON from outside as 12 where a class declares an `int`.

pandas writes a column of integers so as soon as it has a gap. Only JSON that the class has refused is
rewritten. As in CSV, a number with an exponent is not, and neither is one that a float may have rounded.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataField, DataType
from flowlog.schema.value_reading import EXACT_IN_DOUBLE
from flowlog.streams.serdes.dataclass_json import fast_decoder
from flowlog.streams.serdes.serde import Converted, Serde
from flowlog.streams.serdes.typed_json import strict_form

from .scalar_rewriter import ScalarRewriter

_WHOLE: Final = re.compile(rb"(-?\d{1,16})\.0+")


def whole_number_decoder(serde: Serde[Any]) -> Callable[[bytes], Any]:
    """Like `serde.decode`, but reads `12.0` as an `int`. Valid values cost no extra call."""
    if serde.format != "json" or isinstance(serde, Converted):
        return serde.decode
    described = describe(serde.type)
    strict = strict_form(serde.decode)
    lenient = serde.decode
    if not any(part.kind == "int" for part in described.walk()):
        return lenient
    rewrite = ScalarRewriter(described, _as_int, only_with=b".0").rewritten

    def decode(data: bytes) -> Any:
        try:
            return strict(data)
        except msgspec.DecodeError:
            data = data.removeprefix(codecs.BOM_UTF8)
        return lenient(rewrite(data.strip()))

    return fast_decoder(serde.type, decode)


def _as_int(field: DataField, wanted: DataType, data: bytes) -> bytes:
    """Turn `12.0` into `12` if the type has an `int`."""
    if (whole := _WHOLE.fullmatch(data)) is None:
        return data
    kinds = {member.kind for member in (wanted.items if wanted.kind == "union" else [wanted])}
    is_int = "int" in kinds and kinds.isdisjoint(("float", "decimal"))
    return whole[1] if is_int and abs(int(whole[1])) < EXACT_IN_DOUBLE else data

"""Source connectors: rejects NaN and the infinities in Decimal fields, as one would spoil every sum."""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import msgspec

from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import models_in, types_in

from .whole_numbers import whole_number_decoder

_SUSPECT: Final = re.compile(rb"n_*a_*n|i_*n_*f|\\u00[4-7]", re.IGNORECASE)
"""Decimal ignores case and underscores, and JSON may escape a letter."""


def finite_decoder(serde: Serde[Any]) -> Callable[[bytes], Any]:
    """Like `whole_number_decoder`, but raises ValueError for a Decimal that is not finite. pydantic
    does both by itself.
    """
    if models_in(serde.type):
        return serde.decode
    read = whole_number_decoder(serde)
    if Decimal not in types_in(serde.type):
        return read

    def decode(data: bytes) -> Any:
        value = read(data)
        if _SUSPECT.search(data):
            plain = msgspec.to_builtins(value, builtin_types=[Decimal], enc_hook=lambda _: None)
            _check(plain, "$")
        return value

    return decode


def _check(plain: Any, path: str) -> None:
    if isinstance(plain, Decimal) and not plain.is_finite():
        raise ValueError(f"{plain} is not a finite number - at `{path}`")
    if isinstance(plain, dict):
        for name, member in plain.items():
            _check(member, f"{path}.{name}")
    elif isinstance(plain, list | tuple):
        for index, member in enumerate(plain):
            _check(member, f"{path}[{index}]")

"""pydantic's models and dataclasses as values and states."""

from __future__ import annotations

from collections import deque
from typing import Any, Literal

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr, field_validator
from pydantic.alias_generators import to_camel
from pydantic.dataclasses import dataclass

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.typed_json import field_names


class Order(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel)
    total_cents: int = 0


@dataclass(config=ConfigDict(alias_generator=to_camel))
class Invoice:
    total_cents: int = 0


class Renamed(BaseModel):
    total_cents: int = Field(0, serialization_alias="total")


@pytest.mark.parametrize(
    ("value_type", "text"),
    [
        (Order, b'{"totalCents":5}'),
        (Invoice, b'{"totalCents":5}'),
        (list[Order], b'[{"totalCents":5}]'),
        (Renamed, b'{"total_cents":5}'),
    ],
)
def test_what_is_read_is_written_the_same_way(value_type: Any, text: bytes) -> None:
    serde = with_round_trips(serde_for(value_type), "value", "step")
    assert serde.encode(serde.decode(text)) == text


def test_a_state_that_was_stored_by_field_names_is_read() -> None:
    assert serde_for(Order).decode(b'{"total_cents":5}').total_cents == 5


def test_a_model_within_a_struct_is_refused() -> None:
    with pytest.raises(ConfigError, match="cannot be written as JSON"):
        serde_for(msgspec.defstruct("Outer", [("order", Order)]))


class Lossy(BaseModel):
    cents: float = 0
    fee: int = Field(0, exclude=True)
    card: SecretStr | None = None
    seen: dict[Any, int] = {}
    last: deque[int] = deque()
    _count: int = PrivateAttr(0)

    @field_validator("cents")
    @classmethod
    def to_euros(cls, cents: float) -> float:
        return cents / 100


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cents", 5.0),
        ("fee", 1),
        ("card", SecretStr("1234")),
        ("seen", {1: 1}),
        ("last", deque(maxlen=3)),
        ("_count", 1),
    ],
)
def test_a_part_of_a_model_that_would_not_come_back_is_an_error(name: str, value: Any) -> None:
    serde, model = with_round_trips(serde_for(Lossy), "state", "step"), Lossy()
    serde.encode(model)
    setattr(model, name, value)
    with pytest.raises(StateError, match=name) as caught:
        serde.encode(model)
    assert "1234" not in str(caught.value)
    assert ("is a SecretStr" in str(caught.value)) == (name == "card")


class Patch(BaseModel):
    kind: Literal["patch"] = "patch"
    email: str | None = None
    plan: str | None = None
    order: Order = Order()


def test_a_value_in_flight_remembers_which_fields_were_set() -> None:
    serde = with_round_trips(serde_for(Patch), "value", "step")
    for given in {"email": None}, {"plan": "pro", "order": {}}:
        patch = serde.decode(serde.encode(Patch.model_validate(given)))
        assert patch.model_dump(exclude_unset=True) == {"kind": "patch", **given}


def test_models_that_look_the_same_need_a_tag() -> None:
    class Refund(Order):
        pass

    serde_for(Order | Patch)
    with pytest.raises(ConfigError, match="look the same"):
        serde_for(Order | Refund)


def test_the_form_of_a_state_has_its_aliases() -> None:
    assert field_names(Order) == {"totalCents"}


def test_a_model_is_refused_as_a_value_of_an_aggregate() -> None:
    with pytest.raises(ConfigError, match="cannot store"):
        fl.agg(last=fl.last("order")).for_values(Patch)

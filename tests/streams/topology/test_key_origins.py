"""The texts by which the erasure log recognizes the keys of a table that is added later."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.topology.upkeep.key_lineage import origins_of


@dataclass
class Transfer:
    sender: str
    details: dict[str, list[str]]


def origin(key_of):
    app = fl.App("bank")
    keyed = app.topic("transfers", value=Transfer).by(key_of, key=str, name="keyed")
    app.table(keyed, agg=fl.count(), name="counts")
    [counts] = (node for _, node in app.topology().stores() if node.name == "counts")
    [text] = origins_of(counts)
    return text


def test_a_key_that_is_a_field_has_the_name_of_that_field():
    assert origin(lambda transfer: transfer.sender) == "transfers by sender"
    assert origin(lambda transfer: transfer.details["owner"]) == "transfers by details.owner"


@pytest.mark.parametrize(
    "key_of",
    [lambda transfer: transfer.details["parties"][1], lambda transfer: transfer.sender[:2]],
    ids=["index", "slice"],
)
def test_a_key_that_is_a_part_of_a_field_is_not_taken_for_that_field(key_of):
    assert origin(key_of) == "transfers by keyed"

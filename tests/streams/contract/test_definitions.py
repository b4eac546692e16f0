"""Each app of the contract has the definition that a release has stored for it; see `definitions`."""

import pytest

from tests.streams.contract import definitions
from tests.streams.contract.cases import CASES

RELEASED = definitions.read()


@pytest.mark.parametrize("name", CASES)
def test_the_definition_is_the_released_one(name):
    for plan, topology in definitions.plans_of(name).items():
        assert definitions.stored_by(topology) == RELEASED[plan]

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from shop.main import app

if TYPE_CHECKING:
    from collections.abc import Iterator

    import flowlog as fl


@pytest.fixture
def driver() -> Iterator[fl.TestDriver]:
    """The whole app on empty topics in memory."""
    with app.test() as driver:
        yield driver

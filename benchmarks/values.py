"""Record values that compress as an application's do: JSON with repeated names and varied contents."""

from __future__ import annotations

import json
from functools import cache
from random import Random
from typing import Final

ACTIONS: Final = ("page_view", "page_view", "page_view", "search", "add_to_cart", "checkout")
COUNTRIES: Final = ("US", "US", "DE", "GB", "FR", "IN", "BR", "JP")


@cache
def json_values(count: int, size_bytes: int) -> tuple[bytes, ...]:
    """A shop's click events, joined and cut to exactly that size. Every run gets the same ones."""
    random = Random(0)
    values = []
    for number in range(count):
        value = b""
        while len(value) < size_bytes:
            event = {
                "time": 1_700_000_000_000 + 7 * number,
                "user_id": random.randrange(1_000_000),
                "action": random.choice(ACTIONS),
                "country": random.choice(COUNTRIES),
                "page": f"/products/{int(random.paretovariate(0.5))}",
                "price": random.randrange(20_000) / 100,
                "session": random.randbytes(4).hex(),
            }
            value += json.dumps(event, separators=(",", ":")).encode()
        values.append(value[:size_bytes])
    return tuple(values)

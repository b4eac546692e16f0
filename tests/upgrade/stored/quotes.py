"""An app with calls on a topic and behind state. While the file `away` exists, the second does not end."""

import asyncio
from pathlib import Path

import flowlog as fl

app = fl.App("quotes", partitions=1)
AWAY = Path("away")


@app.stream(app.topic("amounts", key=str, value=int))
async def doubled(amount: int) -> int:
    await asyncio.sleep(0)
    return 2 * amount


@app.stream(doubled)
def summed(amount: int, total: fl.State[int]) -> int:
    total.value = (total.value or 0) + amount
    return total.value


@app.stream(summed, to="offers")
async def offered(total: int) -> int:
    while await asyncio.to_thread(AWAY.exists):  # noqa: ASYNC110  # Another process removes it.
        await asyncio.sleep(0.05)
    return total

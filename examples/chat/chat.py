"""Chats that remember their history, answered by an HTTP service that limits its rate.

python examples/chat/reply_service.py &
flowlog dev examples/chat/chat.py
printf 'ada hello\\nbob hi\\nada how are you?\\n' | flowlog produce messages -K ' '
flowlog consume replies --from start
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from dataclasses import asdict, dataclass
from typing import Literal

import httpx

import flowlog as fl

TURNS_MAX = 20
DEFAULT_PAUSE_S = 5


@dataclass
class Turn:
    role: Literal["user", "assistant"]
    content: str


app = fl.App("chat", on_error=fl.dlq())
messages = app.topic("messages", key=str, value=str)


@app.resource
async def http() -> AsyncIterator[httpx.AsyncClient]:
    url = os.environ.get("REPLY_URL", "http://127.0.0.1:8078")
    # The step's own timeout limits each request.
    async with httpx.AsyncClient(base_url=url, timeout=None, trust_env=False) as client:
        yield client


async def request_reply(http: httpx.AsyncClient, turns: list[Turn]) -> str:
    """Ask for the next turn. If the service is busy or away, pause the step and keep the message."""
    try:
        response = await http.post("/reply", json=[asdict(turn) for turn in turns])
    except httpx.ConnectError as error:
        raise fl.RetryLaterError("the service is away", after_s=DEFAULT_PAUSE_S) from error
    if response.status_code in (429, 503):
        pause_s = response.headers.get("Retry-After", DEFAULT_PAUSE_S)
        raise fl.RetryLaterError("the service is busy", after_s=pause_s)
    return str(response.raise_for_status().json()["content"])


RETRY = fl.retry(3, on=httpx.TransportError)


@app.stream(messages, to="replies", concurrency=50, timeout="30s", retry=RETRY)
async def answer(
    text: str, ctx: fl.Ctx, history: fl.State[list[Turn]], http: fl.Resource[httpx.AsyncClient]
) -> str:
    """Answer one message. An attempt that fails leaves the history as it was."""
    turns = history.value or []
    turns.append(Turn("user", text))
    reply = await request_reply(http, turns)
    turns.append(Turn("assistant", reply))
    history.value = turns[-TURNS_MAX:]
    ctx.timer("idle", after="1h")
    return reply


@answer.on_timer("idle", wall_clock=True)
async def end_chat(history: fl.State[list[Turn]]) -> None:
    history.value = None

"""An app with calls on a topic and behind state. While the file `away` exists, the second does not end.
It makes the file `offering` for each total after the first.

QUOTES_CHATS adds steps that need 0.5.0. They list their calls in the file `calls`, and the calls for
a text that begins with "slow" do not end while `away` exists.
"""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import flowlog as fl

app = fl.App("quotes", partitions=1)
AWAY, CALLS = Path("away"), Path("calls")


async def wait_for_service() -> None:
    while await asyncio.to_thread(AWAY.exists):  # noqa: ASYNC110  # Another process removes it.
        await asyncio.sleep(0.05)


@app.stream(app.topic("amounts", key=str, value=int))
async def doubled(amount: int) -> int:
    await asyncio.sleep(0)
    return 2 * amount


@app.stream(doubled)
def summed(amount: int, total: fl.State[int]) -> int:
    total.value = (total.value or 0) + amount
    return total.value


@app.stream(summed, to="quoted")
async def offered(total: int) -> int:
    if total > 2:
        await asyncio.to_thread(Path("offering").touch)
    await wait_for_service()
    return total


def note_call(line: str) -> None:
    with CALLS.open("a") as calls:
        print(line, file=calls)


async def call(step: str, text: str, ctx: fl.Ctx) -> None:
    note_call(f"{step} {ctx.key} {text} {ctx.id}")
    if text.startswith("slow"):
        await wait_for_service()


if os.environ.get("QUOTES_CHATS"):
    audit = app.topic("audit", key=str, value=str)

    @app.stream(app.topic("searches", key=str, value=str), to="found")
    async def search(text: str, ctx: fl.Ctx) -> fl.Rec[str, str]:
        await call("search", text, ctx)
        ctx.send(audit, text, key=ctx.key, headers=[("by", b"search")])
        return fl.rec(text.upper(), key=f"for-{ctx.key}", headers=[("by", b"search")])

    @app.stream(app.topic("lines", key=str, value=str))
    def words(line: str) -> Iterator[str]:
        yield from line.split()

    @app.stream(words, to="spelled", on_error=fl.dlq())
    async def spell(word: str, ctx: fl.Ctx) -> str:
        """Its waiting records share their source record, which a dead letter needs."""
        await call("spell", word, ctx)
        if word == "slow-bad":
            raise ValueError("no such word")
        return word.upper()

    @app.table(app.topic("notes", key=str, value=str))
    def last_note(last: str, text: str) -> str:
        return text

    @app.stream(last_note, to="published")
    async def publish(text: str, ctx: fl.Ctx) -> str:
        """A table's update has a random id, which only the stored record can keep."""
        await call("publish", text, ctx)
        return text.upper()

    @app.stream(app.topic("messages", key=str, value=str))
    async def chat(text: str, history: fl.State[list[str]], ctx: fl.Ctx) -> str:
        history.value = [*(history.value or []), text]
        ctx.timer("idle", after="1h")
        await call("chat", text, ctx)
        return " ".join(history.value)

    @chat.on_timer("idle")
    async def end_chat(history: fl.State[list[str]], ctx: fl.Ctx) -> str:
        texts, history.value = history.value or [], None
        await call("chat", "slow-end" if texts == ["stay"] else "end", ctx)
        return f"ended after {len(texts)}"

    @app.stream(chat, to="replies")
    def number(reply: str, count: fl.State[int]) -> str:
        """With this step behind it, the results of `chat` wait for those of other keys."""
        count.value = (count.value or 0) + 1
        return f"{count.value}: {reply}"

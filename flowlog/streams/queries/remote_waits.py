"""Lets a worker wait for a client's write, before the client reads a table.

The workers know the graph that runs, which a client's code may not, and they have the rights to its topics.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Annotated, Final

import msgspec

from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.config.sections import HttpSettings
from flowlog.errors import ConfigError
from flowlog.web.client import open_request

from .local import PAUSE_S, ReadOptions

PATH: Final = "/v1/waits/{table}"
WAIT_MAX_S: Final = 3_600.0
GRACE_S: Final = 2.0
"""A worker may answer this long after the timeout."""


class WaitRequest(msgspec.Struct, frozen=True):
    """A client's request to a worker of the version with the application id `app`.

    keys: those that the client will read; None for all.
    """

    app: str
    token: str
    keys: list[bytes] | None
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=WAIT_MAX_S)]


class WaitAnswer(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's answer, which is empty if the table shows the write.

    waits_for: what was still missing at the timeout.
    refusal, hint: why the table will never show it.
    """

    waits_for: str = ""
    refusal: str = ""
    hint: str = ""


class WaitTimeoutError(ClientError):
    """The error of a read whose table has not shown the write in time."""

    waits_for = ""


def timeout_error(table: str, wait_s: float, waits_for: str) -> WaitTimeoutError:
    """The error that names what is still missing."""
    error = WaitTimeoutError(
        f"table {table} does not show the write after {wait_s:g} s: waiting for {waits_for}",
        code=TIMED_OUT,
        hint="the write is not lost, so do not repeat it. Read again, or wait for longer with wait=",
    )
    error.waits_for = waits_for
    return error


def let_a_worker_wait(
    access: HttpSettings,
    addresses: Callable[[bool], Sequence[str]],
    table: str,
    request: WaitRequest,
    options: ReadOptions,
) -> None:
    """Ask one worker after the other, until one has seen the write in the table. It blocks.

    `addresses` returns the workers, the best one first. It is told whether to look them up again.
    """
    end_s = time.monotonic() + options.wait_s - options.waited_s
    is_repeated = False
    while True:
        problems = []
        for address in addresses(is_repeated):
            left_s = min(max(0.0, end_s - time.monotonic()), WAIT_MAX_S)
            answer = _ask(access, address, table, msgspec.structs.replace(request, wait_s=left_s))
            if isinstance(answer, str):
                problems.append(answer)
            elif answer.refusal:
                raise ConfigError(answer.refusal, hint=answer.hint)
            elif answer.waits_for:
                raise timeout_error(table, options.wait_s, answer.waits_for)
            else:
                return
        if is_repeated and time.monotonic() + PAUSE_S >= end_s:
            reason = problems[0] if problems else "none serves queries"
            raise timeout_error(table, options.wait_s, f"a worker: {reason}")
        time.sleep(PAUSE_S if is_repeated else 0)
        is_repeated = True


def _ask(access: HttpSettings, address: str, table: str, request: WaitRequest) -> WaitAnswer | str:
    """One worker's answer, or the reason for failure."""
    try:
        with open_request(
            access,
            address,
            "POST",
            PATH.format(table=table),
            msgspec.json.encode(request),
            timeout_s=request.wait_s + GRACE_S,
            keeps_connection=True,
        ) as response:
            body = response.read()
        if response.status == 200:
            return msgspec.json.decode(body, type=WaitAnswer)
    except (OSError, msgspec.MsgspecError) as error:
        return f"{address} does not respond: {error}"
    return f"{address} says: {body[:500].decode(errors='replace')}"

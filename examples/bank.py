"""An event-sourced bank: commands come in, events go out, balances are computed from the events.

The key of a command is the account. Every command produces one event, even if the worker is
killed in between; a withdrawal that the account cannot pay is declined.

flowlog dev examples/bank.py
echo '{"kind": "deposit", "amount": 100}' | flowlog produce commands -k ada
echo '{"kind": "withdraw", "amount": 130}' | flowlog produce commands -k ada
flowlog consume events --from start
flowlog state get balances ada
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import flowlog as fl


@dataclass
class Command:
    kind: Literal["deposit", "withdraw"]
    amount: int


@dataclass
class Event:
    kind: Literal["deposited", "withdrawn", "declined"]
    amount: int


app = fl.App("bank")
commands = app.topic("commands", value=Command)
events = app.topic("events", value=Event)


@app.table(events)
def balances(balance: int, event: Event) -> int:
    """Apply an event to a balance. The events are enough to rebuild all balances."""
    match event.kind:
        case "deposited":
            return balance + event.amount
        case "withdrawn":
            return balance - event.amount
        case "declined":
            return balance


@app.stream(commands, to=events)
def decide(command: Command, balance: fl.State[int]) -> Event:
    """Decide a command's outcome from the balance after all earlier commands.

    `balances` is a commit behind, so this keeps its own copy. Nobody else may write events.
    """
    before = balance.value or 0
    if command.kind == "deposit":
        event = Event("deposited", command.amount)
    elif command.amount <= before:
        event = Event("withdrawn", command.amount)
    else:
        event = Event("declined", command.amount)
    balance.value = balances(before, event)
    return event

"""An aggregate with a projection and a process manager, in the API of the third release.

As a program, it calls one of its client functions, and prints the result: bank.py FUNCTION BOOTSTRAP ...

BANK_PROFILES adds steps for the values that need 0.5.0. The steps that the file `fault` names fail.
"""

import asyncio
import json
import os
import sys
from collections import Counter, defaultdict, deque
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import flowlog as fl

HAS_PROFILES, FAULT = bool(os.environ.get("BANK_PROFILES")), Path("fault")


@dataclass
class Account:
    balance: int = 0


@dataclass
class Change:
    amount: int


@dataclass
class Changed:
    amount: int


app = fl.App("bank", partitions=2)
accounts = app.aggregate("accounts", state=Account, remember="36500d")


@accounts.command
def change(account: Account, command: Change) -> Changed:
    if account.balance + command.amount < 0:
        raise fl.Reject("insufficient funds")
    return Changed(command.amount)


@accounts.event
def changed(account: Account, event: Changed) -> Account:
    return Account(account.balance + event.amount)


@app.table(accounts.events)
def turnover(total: int, event: Changed) -> int:
    return total + abs(event.amount)


@app.stream(accounts.events)
def charge(event: Changed, ctx: fl.Ctx) -> None:
    if ctx.key != "fees":
        ctx.execute(accounts, "fees", Change(1))


async def execute(bootstrap, *commands):
    """For commands like ID=AMOUNT: the version after each, all events' amounts, and the balance."""
    versions = []
    async with app.connect(bootstrap):
        for name, amount in (command.split("=") for command in commands):
            try:
                outcome = await accounts.execute("ada", Change(int(amount)), id=name, timeout="2m")
                versions.append(outcome.version)
            except fl.Reject:
                versions.append(None)
        history = [entry.event.amount async for entry in accounts.history("ada")]
        return [versions, history, (await accounts.get("ada")).balance]


if HAS_PROFILES:
    import numpy as np
    import pydantic
    from numpy.typing import NDArray

    class Address(pydantic.BaseModel):
        street: str = ""
        city: str = "Oslo"

    class Patch(pydantic.BaseModel):
        name: str = "nobody"
        age: int = 0
        address: Address = Address()

    class Limit:
        def __init__(self, cents):
            self.cents = cents

    StoredLimit = Annotated[
        Limit,
        fl.serde(
            Limit,
            encode=lambda limit: b"\xff%d" % limit.cents,
            decode=lambda data: Limit(int(data[1:])),
        ),
    ]

    @dataclass
    class Habits:
        recent: deque[int]
        shops: Counter[str]
        days: defaultdict[str, list[int]]
        weights: NDArray[np.float32]
        limit: StoredLimit

    def patch(number: int) -> Patch:
        return Patch(age=number, address=Address(street="Main"))

    def habits(number: int) -> Habits:
        recent, days = deque([number], maxlen=3), defaultdict(list, monday=[number])
        weights = np.array([[number], [0.5]], np.float32)
        return Habits(recent, Counter(tea=number), days, weights, Limit(number))

    def scores(number: int) -> np.ndarray:
        return np.array([[number, -1]], np.int8)

    def limit(number: int) -> StoredLimit:
        return Limit(number)

    def describe(value):
        """A text with all that a stored form could lose."""
        match value:
            case Patch():
                return f"{value.model_dump(exclude_unset=True)} in {value.address.city}"
            case Habits():
                return " ".join(map(describe, vars(value).values()))
            case np.ndarray():
                return f"{value.dtype}{value.tolist()}"
            case Limit():
                return f"Limit({value.cents})"
        return repr(value)

    def fail_if_faulty(step):
        if FAULT.exists() and FAULT.read_text() == step:
            raise ValueError(f"{step} is faulty")

    def add_steps(make):
        """Send a kind of value through `by` to a step that keeps the last one as its state."""
        name, kind = make.__name__, make.__annotations__["return"]
        moved = app.stream(numbers)(make).by(lambda _: name, key=str, name=f"{name}-moved")

        @app.stream(moved, name=f"{name}-received")
        def receive(value: kind) -> kind:
            fail_if_faulty("receive")
            return value

        @app.stream(receive, name=f"{name}-kept", to="seen", on_error=fl.dlq())
        def keep(value: kind, last: fl.State[kind]) -> list[str]:
            fail_if_faulty("keep")
            before, last.value = last.value, value
            return [describe(before), describe(value)]

    numbers = app.topic("numbers", key=str, value=int)
    for make in patch, habits, scores, limit:
        add_steps(make)

    @dataclass
    class Patched:
        patch: Patch

    @dataclass
    class Learned:
        habits: Habits

    profiles = app.aggregate("profiles", state=Account)

    @profiles.command
    def update(account: Account, command: Change) -> list[Patched | Learned]:
        learned = habits(command.amount)
        learned.recent = deque(learned.recent)  # An event cannot have a `maxlen`.
        return [Patched(patch(command.amount)), Learned(learned)]

    @profiles.event
    def updated(account: Account, event: Patched | Learned) -> Account:
        return account

    async def profile_events(bootstrap, *amounts):
        async with app.connect(bootstrap):
            for amount in amounts:
                await profiles.execute("ada", Change(int(amount)), timeout="2m")
            events = [entry.event async for entry in profiles.history("ada")]
            return [describe(*vars(event).values()) for event in events]


if __name__ == "__main__":
    print(json.dumps(asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))))

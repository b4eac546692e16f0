"""An app whose values releases up to 0.5.0 changed on the way. Each number from `ages` makes one of each.

MEMBERS_BOUNDED makes its list a deque of three items.
"""

import os
from collections import deque
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

import pydantic

import flowlog as fl

IS_BOUNDED = bool(os.environ.get("MEMBERS_BOUNDED"))
Recent = deque[int] if IS_BOUNDED else list[int]
Minute = Annotated[datetime, pydantic.PlainSerializer(lambda at: f"{at:%Y-%m-%dT%H:%M}Z")]
Card = Annotated[
    str,
    fl.serde(str, encode=lambda text: text[::-1].encode(), decode=lambda data: data[::-1].decode()),
]


class Profile(pydantic.BaseModel):
    plan: str = "free"
    age: int = 0


class Visit(pydantic.BaseModel):
    at: Minute


@dataclass
class Wallet:
    card: Card


app = fl.App("members", partitions=1)
numbers = app.topic("ages", key=str, value=int)
profiles = app.aggregate("profiles", state=Profile, init=lambda: Profile(plan="pro"))


@profiles.command
def change(profile: Profile, patch: Profile) -> Profile:
    return patch


@profiles.event
def changed(profile: Profile, patch: Profile) -> Profile:
    return profile.model_copy(update=patch.model_dump(exclude_unset=True))


@app.table(profiles.events)
def set_fields(names: list[str], patch: Profile) -> list[str]:
    return [*names, " ".join(sorted(patch.model_fields_set))]


@app.stream(numbers)
def visits(number: int, ctx: fl.Ctx) -> Visit:
    ctx.execute(profiles, "ada", Profile(age=number))
    return Visit(at=datetime(2026, 1, 1, 0, 0, number, tzinfo=UTC))


@app.table(visits, by=lambda _: "ada")
def seconds(seen: list[int], visit: Visit) -> list[int]:
    return [*seen, visit.at.second]


@app.table(numbers, init=lambda: deque(maxlen=3) if IS_BOUNDED else [])
def recent(items: Recent, number: int) -> Recent:
    items.append(number)
    return items


@app.table(numbers, init=lambda: Wallet("card"))
def wallets(wallet: Wallet, number: int) -> Wallet:
    return Wallet(f"{wallet.card} {number}")

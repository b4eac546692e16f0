"""The cause and remedy of every error code. The texts are in `codes.toml`, read on first use."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from importlib.resources import files
from typing import Final

KAFKA_SECTION: Final = "Passed on from Kafka"
KAFKA_CAUSE: Final = (
    "The code comes from the Kafka protocol or from the client library, librdkafka. flowlog passes"
    " it on with their message, and knows no more about it."
)
KAFKA_REMEDY: Final = (
    "Read the message and the broker's log, and check `flowlog cluster health`. Codes about leaders,"
    " coordinators and rebalances usually pass: try again. The others are explained in the error"
    " table of Kafka's protocol guide, or in librdkafka's `rdkafka.h`."
)
HTTP_CODE: Final = "HTTP_nnn"


@dataclass(frozen=True, slots=True)
class Entry:
    """The explanation of an error code. `cause` and `remedy` are Markdown, a paragraph each."""

    code: str
    section: str
    cause: str
    remedy: str


@cache
def entries() -> Mapping[str, Entry]:
    """All entries by code, in the order of their sections."""
    sections = tomllib.loads(files(__name__).joinpath("codes.toml").read_text(encoding="utf-8"))
    return {
        code: Entry(code, section, **texts)
        for section, codes in sections.items()
        for code, texts in codes.items()
    }


def normalized(text: str) -> str:
    """The code in what a user typed or pasted, such as `not-owner` or `error[NOT_OWNER]: ...`."""
    bracketed = re.search(r"\[(\w+)\]", text)
    return re.sub(r"[-\s]+", "_", bracketed[1] if bracketed else text.strip()).upper()


def find(code: str) -> Entry | None:
    """The entry of a normalized code."""
    if code == HTTP_CODE.upper():
        return entries()[HTTP_CODE]
    if re.fullmatch(r"HTTP_[1-5][0-9][0-9]", code):
        return replace(entries()[HTTP_CODE], code=code)
    return entries().get(code)


def passed_on(code: str) -> Entry:
    """The general entry for a code of Kafka or librdkafka that has none of its own."""
    return Entry(code, KAFKA_SECTION, KAFKA_CAUSE, KAFKA_REMEDY)

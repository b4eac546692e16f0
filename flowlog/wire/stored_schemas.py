"""A build-time cache of Kafka's message schemas, which saves the slow import of `kio`'s classes.

Its first line says what it was made from. Each other line has a key, a tab and one schema as JSON.
A file that is missing, or was made from anything else, counts as empty; `schema` then asks kio.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Final

import kio

PATH: Final = Path(__file__).with_name("schemas.tsv")
_DESCRIBING_CODE: Final = Path(__file__).with_name("schema.py")


def write(path: Path, schemas: Mapping[str, str]) -> None:
    """Store the JSON of each schema under its key."""
    lines = [f"{key}\t{text}" for key, text in schemas.items()]
    path.write_text("\n".join([_origin(), *lines]), encoding="ascii")


@cache
def read(path: Path = PATH) -> Mapping[str, str]:
    """The JSON of each stored schema, by its key."""
    try:
        origin, _, lines = path.read_text(encoding="ascii").partition("\n")
        if origin != _origin():
            return {}
    except OSError:
        return {}
    return dict(line.split("\t") for line in lines.splitlines())


def _origin() -> str:
    """What the schemas depend on. In a checkout, the code may have changed since the build."""
    return f"kio {kio.__version__}, code {zlib.crc32(_DESCRIBING_CODE.read_bytes())}"

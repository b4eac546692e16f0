"""The options that the Parquet and Iceberg sinks share. This module does not import Arrow."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import SinkInfo
from flowlog.streams.durations import Duration, to_ms

from .columns import KeyNames

Decimals = Mapping[str, tuple[int, int]]
"""By column: how many digits it has in all, and after the point."""


@dataclass(frozen=True, slots=True)
class ColumnOptions:
    """The user's options for a sink's columns."""

    key: KeyNames
    timestamp: str | None
    decimals: Decimals

    def __post_init__(self) -> None:
        for name, digits in self.decimals.items():
            match digits:
                case (int(total), int(scale)) if 0 <= scale <= total <= 38 and total:
                    pass
                case _:
                    raise ConfigError(
                        f"decimals= has {digits!r} for {name!r}",
                        hint="as in (12, 2): up to 38 digits in all, and those after the point",
                    )


def sink_info(kind: str, description: str, max_rows: int, max_age: Duration) -> SinkInfo:
    """A sink's info with these batch limits. Raises ConfigError for a limit that is not valid."""
    if not isinstance(max_rows, int) or max_rows < 1:
        raise ConfigError(f"max_rows is {max_rows!r}", hint="give a whole number above 0")
    return SinkInfo(
        kind=kind, description=description, batch_records=max_rows, batch_s=to_ms(max_age) / 1000
    )

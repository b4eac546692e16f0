"""Tools for tests. pytest imports this package at every start, so `check` loads on first use."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from flowlog.testing.checking.check import check as check
    from flowlog.testing.checking.inputs import Inputs as Inputs
    from flowlog.testing.connectors.checks import Numbered as Numbered
    from flowlog.testing.connectors.checks import check_sink as check_sink
    from flowlog.testing.connectors.checks import check_source as check_source
    from flowlog.testing.connectors.rules import check_sink_rules as check_sink_rules
    from flowlog.testing.connectors.rules import check_source_rules as check_source_rules

_HOMES = {
    "check": "checking.check",
    "Inputs": "checking.inputs",
    "check_sink": "connectors.checks",
    "check_source": "connectors.checks",
    "check_sink_rules": "connectors.rules",
    "check_source_rules": "connectors.rules",
    "Numbered": "connectors.checks",
}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'flowlog.testing' has no attribute {name!r}")
    return getattr(import_module(f"flowlog.testing.{_HOMES[name]}"), name)


def __dir__() -> list[str]:
    return sorted([*globals(), *_HOMES])

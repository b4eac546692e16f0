"""Deprecated: import `report` from `flowlog.demo.flight_data`."""

from flowlog.streams.api.deprecated import warn_deprecated

from .flight_data import report as report

warn_deprecated(__name__, "import from flowlog.demo.flight_data")

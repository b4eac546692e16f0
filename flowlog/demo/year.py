"""Deprecated: import these names from `flowlog.demo.flight_data`."""

from flowlog.streams.api.deprecated import warn_deprecated

from .flight_data import flights_of_2013 as flights_of_2013
from .flight_data import order_of_reports as order_of_reports
from .flight_data import package_data as package_data

warn_deprecated(__name__, "import from flowlog.demo.flight_data")

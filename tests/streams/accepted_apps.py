"""The random apps that flowlog accepts. One that it refuses tests nothing, so it is no run."""

import logging
import re

from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.errors import TopologyError
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from tests.streams.random_apps import RandomApp

REFUSALS = ("WINDOWS_IN_LOOP", "ORDER_IN_LOOP", "NOT_COPARTITIONED", "DELETES_LOST")
APPS_PER_SEED = 1_000_000


class Warnings(logging.Handler):
    """Collects what flowlog logs."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.lines = []

    def __enter__(self):
        logging.getLogger("flowlog").addHandler(self)
        return self.lines

    def __exit__(self, *_):
        logging.getLogger("flowlog").removeHandler(self)

    def emit(self, record):
        self.lines.append(record.getMessage())


def accepted_app(seed, promises=None, kind=RandomApp):
    """The seed's first app whose results the guide promises."""
    for number in range(seed, seed + 100 * APPS_PER_SEED, APPS_PER_SEED):
        app = kind(number, promises=promises)
        try:
            with Warnings() as lines:
                prepare_topics(
                    MemoryAdmin(MemoryCluster()), app.app.topology(), partitions=app.partitions
                )
        except TopologyError as error:
            is_behind_sorter = "still holds back" in str(error)  # It has no code of its own.
            if error.code not in REFUSALS and not is_behind_sorter:
                raise
            continue
        unordered = re.findall(r"(\w+) gets a key's records out of timestamp order", str(lines))
        if not any(f"{name} = to_table" in str(app) for name in unordered):
            return app
    raise AssertionError(f"all apps of seed {seed} are refused")

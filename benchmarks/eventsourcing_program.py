"""The commands of `benchmarks.commands` with the `eventsourcing` package. Prints commands per second.

Arguments: PostgreSQL's port, the pool's size, the number of callers, and the commands of each. It runs
in an environment of its own, without flowlog. Callers are threads, because the package blocks.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event

SETTINGS = {
    "PERSISTENCE_MODULE": "eventsourcing.postgres",
    "POSTGRES_DBNAME": "postgres",
    "POSTGRES_HOST": "127.0.0.1",
    "POSTGRES_USER": "postgres",
    "POSTGRES_PASSWORD": "unused",
    "POSTGRES_MAX_OVERFLOW": "0",
    "POSTGRES_CONNECT_TIMEOUT": "600",
    "POSTGRES_ENABLE_DB_FUNCTIONS": "y",  # one round trip for each command
    # Each state stays in memory, so a command reads nothing and needs no snapshot.
    "AGGREGATE_CACHE_MAXSIZE": "0",
    "AGGREGATE_CACHE_FASTFORWARD": "n",
    "DEEPCOPY_FROM_AGGREGATE_CACHE": "n",
}


class Sum(Aggregate):
    def __init__(self) -> None:
        self.total = 0

    @event("Added")
    def add(self, amount: int) -> None:
        self.total += amount


def main(port: int, pool_size: int, callers: int, each: int) -> None:
    settings = {**SETTINGS, "POSTGRES_PORT": str(port), "POSTGRES_POOL_SIZE": str(pool_size)}
    app = Application(env=settings)
    sums = [Sum() for _ in range(callers)]
    app.save(*sums)

    def caller(key) -> None:
        for number in range(1, each + 1):
            found = app.repository.get(key)
            found.add(1)
            app.save(found)
            assert found.total == number

    with ThreadPoolExecutor(callers) as pool:
        started_s = time.perf_counter()
        list(pool.map(caller, [one.id for one in sums]))
        duration_s = time.perf_counter() - started_s
    app.close()
    fresh = Application(env=settings)
    assert [fresh.repository.get(one.id).total for one in sums] == [each] * callers
    fresh.close()
    print(callers * each / duration_s)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))

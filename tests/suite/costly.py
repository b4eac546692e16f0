"""A pytest plugin that keeps the quick suite quick: the functions in costly.txt count as `thorough`.

`python -m tests.suite.costly TIMES` adds those that were costly in a run of the quick suite, whose
times `cpu_time` has recorded. Each file keeps its cheapest function, unless that takes a second.
A function that is new or renamed is quick until then, so an outdated list loses no test.
"""

import json
import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

LIST = Path(__file__).with_name("costly.txt")
COSTLY = set(LIST.read_text().splitlines())
LIMIT_S = 0.15
"""The CPU time of all cases of a function."""
CHEAPEST_LIMIT_S = 1.0
ALWAYS_QUICK = "tests/e2e/test_whole_product.py"


def pytest_itemcollected(item):
    if item.nodeid.partition("[")[0] in COSTLY:
        item.add_marker(pytest.mark.thorough)


def still_exists(function):
    path, *_, name = function.split("::")
    return Path(path).exists() and (name == "runTest" or name in Path(path).read_text())


def main(times_path):
    files = defaultdict(Counter)
    for line in map(json.loads, Path(times_path).read_text().splitlines()):
        function = line["test"].partition("[")[0]
        files[function.partition("::")[0]][function] += line["cpu"]
    costly = set(COSTLY)
    files.pop(ALWAYS_QUICK, None)
    for costs in files.values():
        cheapest = min(costs, key=costs.get)
        for function, cpu_s in costs.items():
            if cpu_s > (CHEAPEST_LIMIT_S if function == cheapest else LIMIT_S):
                costly.add(function)
    LIST.write_text("".join(f"{function}\n" for function in sorted(filter(still_exists, costly))))


if __name__ == "__main__":
    main(*sys.argv[1:])

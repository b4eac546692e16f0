"""A pytest plugin that keeps the quick suite quick: the functions in costly.txt count as `thorough`.

`python -m tests.suite.costly TIMES` adds those that were costly in a run of the quick suite, whose
times `cpu_time` has recorded. Each file keeps its cheapest function in the quick suite. A function
that is new or renamed is quick until then, so an outdated list loses no test.
"""

import json
import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

LIST = Path(__file__).with_name("costly.txt")
COSTLY = set(LIST.read_text().splitlines())
LIMIT_S = 0.3
"""The CPU time of all cases of a function."""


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
    for costs in files.values():
        costly.update(function for function, cpu_s in costs.most_common()[:-1] if cpu_s > LIMIT_S)
    LIST.write_text("".join(f"{function}\n" for function in sorted(filter(still_exists, costly))))


if __name__ == "__main__":
    main(*sys.argv[1:])

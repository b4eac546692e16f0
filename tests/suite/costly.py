"""A pytest plugin that keeps the quick suite quick: what costly.txt lists counts as `thorough`.

It lists functions, and with their checksums the files that have no quick test. The quick suite does
not even import such a file. A new function is quick, and so is its file once it has changed. So an
outdated list loses no test.

`python -m tests.suite.costly` adds the costliest functions of CI's last run of the quick suite, until
the others fit the aim. Each folder keeps its cheapest function.
"""

import argparse
import sys
import zlib
from collections import Counter, defaultdict
from functools import cache
from pathlib import Path

import pytest

from tests.suite import cpu_time

BUDGET_S = 400
"""The CPU time of the quick suite on a fresh clone, without the install."""
AIM_S = 330
LIST = Path("tests/suite/costly.txt")
RECORD = Path("build/cpu-times/quick.jsonl")
ALWAYS_QUICK = "tests/e2e/test_whole_product.py"
OTHER_SUITES = "slow", "thorough", "kafka", "servers", "browser"
QUICK_MARKERS = " and ".join(f"not {marker}" for marker in OTHER_SUITES)
"""The default of `-m` in pyproject.toml."""


@cache
def listed(root):
    return set((root / LIST).read_text().splitlines())


@cache
def file_entry(root, path):
    return f"{path.relative_to(root)} {zlib.crc32(path.read_bytes()):08x}"


def is_listed_file(root, path):
    return path.is_relative_to(root) and file_entry(root, path) in listed(root)


def pytest_ignore_collect(collection_path, config):
    is_test_file = collection_path.match("test_*.py")
    if is_test_file and config.option.markexpr == QUICK_MARKERS:
        return is_listed_file(config.rootpath, collection_path) or None
    return None


def pytest_itemcollected(item):
    root = item.config.rootpath
    if item.nodeid.partition("[")[0] in listed(root) or (
        is_listed_file(root, item.path) and not any(map(item.get_closest_marker, OTHER_SUITES))
    ):
        item.add_marker(pytest.mark.thorough)


def file_of(function):
    return function.partition("::")[0]


def costliest_functions(tests, excess_s):
    """The functions that must go to save this time. A shared fixture stays for the other tests."""
    own_s, whole_s, folders = Counter(), Counter(), defaultdict(set)
    for line in tests:
        function = line["test"].partition("[")[0]
        own_s[function] += line["cpu"] - line["shared"]
        whole_s[function] += line["cpu"]
        folders[Path(file_of(function)).parent].add(function)
    cheapest = {min(sorted(functions), key=whole_s.get) for functions in folders.values()}
    for function, cpu_s in own_s.most_common():
        if excess_s > 0 and function not in cheapest and file_of(function) != ALWAYS_QUICK:
            excess_s -= cpu_s
            yield function


def still_holds(root, entry):
    file, _, names = entry.partition("::")
    path, name = root / file.split()[0], names.rpartition("::")[2]
    if not path.exists():
        return False
    if not name:
        return entry == file_entry(root, path)
    return name == "runTest" or name in path.read_text()


def recompute(root, record, excess_s):
    tests = [line for line in record if "test" in line]
    costly = set(costliest_functions(tests, excess_s))
    quick = {line["test"].partition("[")[0] for line in tests} - costly
    files = {line["file"] for line in record if "file" in line} - set(map(file_of, quick))
    entries = listed(root) | costly
    entries |= {file_entry(root, root / file) for file in files if (root / file).exists()}
    kept = sorted(entry for entry in entries if still_holds(root, entry))
    (root / LIST).write_text("".join(f"{entry}\n" for entry in kept))
    print(f"{len(costly)} functions now count as thorough, and {len(quick)} stay quick.")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.suite.costly", description=__doc__)
    parser.add_argument("--aim", type=float, default=AIM_S, help="in CPU seconds")
    parser.add_argument("--check", action="store_true", help="only print the time and the budget")
    options = parser.parse_args()
    record = cpu_time.read(RECORD) if RECORD.exists() else []
    if not record or "total" not in record[-1]:
        sys.exit(f"{RECORD} has no whole run of the quick tests; run scripts/test --ci quick")
    total_s = record[-1]["total"]
    print(f"The quick tests took {total_s} CPU seconds. Their budget is {BUDGET_S}.")
    if not options.check:
        recompute(Path.cwd(), record, total_s - options.aim)
    elif total_s > BUDGET_S:
        print(f"OVER BUDGET: run {parser.prog}, and commit {LIST}")


if __name__ == "__main__":
    main()

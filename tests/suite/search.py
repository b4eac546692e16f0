"""Try new seeds in the simulations and the property tests, in turn, for some minutes.

The command of a seed that fails is added to found_seeds.txt, whose lines CI runs as tests.
"""

import argparse
import os
import random
import signal
import subprocess
import sys
import time
from itertools import cycle
from pathlib import Path

from tests.waiting import stretched

ROOT = Path(__file__).parents[2]
FOUND_SEEDS = Path(__file__).with_name("found_seeds.txt")
ROUND_TIMEOUT_S = 360

SIMULATIONS = {
    "cluster": ("tests.simulation", 20),
    "brokers": ("tests.simulation.full", 4),
    "tiered": ("tests.simulation.full.tiered", 4),
    "held": ("tests.simulation.full.held", 4),
    "commands": ("tests.simulation.commands", 4),
    "workers": ("tests.streams.simulation", 20),
    "columns": ("tests.streams.simulation --declared", 20),
    "calls": ("tests.streams.simulation --calls", 20),
    "lagging": ("tests.streams.simulation --lagging", 20),
    "lives": ("tests.streams.life", 8),
    "views": ("tests.views.against_duckdb", 20),
    "busy-views": ("tests.views.every_commit", 10),
    "bank": ("tests.views.bank", 6),
    "split-views": ("tests.views.split_records", 10),
    "files": ("tests.e2e.file_story", 1),
    "administrator": ("tests.io.databases.administrator_story", 2),
}
"""For each name, a program that takes `--first` and `--seeds`, and the seeds of one round."""
NAMES = [*SIMULATIONS, "properties"]


def passes(command):
    """Whether `python -m COMMAND` succeeds in time."""
    print(f"== python -m {command}", flush=True)
    arguments = [sys.executable, "-m", *command.split()]
    with subprocess.Popen(arguments, cwd=ROOT, start_new_session=True) as process:
        try:
            return process.wait(stretched(ROUND_TIMEOUT_S)) == 0
        except subprocess.TimeoutExpired:
            print("It did not end in time.", flush=True)
            return False
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def try_simulation(program, seed_count, first):
    """The command of the first seed that fails; that of the whole round, if none fails alone."""
    whole_round = f"{program} --first {first} --seeds {seed_count}"
    if passes(whole_round):
        return None
    for seed in range(first, first + seed_count):
        command = f"{program} --first {seed} --seeds 1"
        if not passes(command):
            return command
    return whole_round


def try_properties(seed):
    """Run the property tests of one file. Return the command if it fails."""
    paths = [path for path in ROOT.glob("tests/**/test_*.py") if "\n@given(" in path.read_text()]
    path = random.choice(paths).relative_to(ROOT)
    command = f"pytest -q -m hypothesis --hypothesis-seed={seed} {path}"
    return None if passes(command) else command


def search(names, minutes):
    """Return the commands that have failed. A search that has found one gets no further round."""
    end_s = time.monotonic() + 60 * minutes
    found = {}
    for name in cycle(names):
        if name in found:
            continue
        seed = random.randrange(10**6, 10**9)
        if name == "properties":
            command = try_properties(seed)
        else:
            command = try_simulation(*SIMULATIONS[name], seed)
        if command:
            found[name] = command
            with FOUND_SEEDS.open("a") as file:
                print(command, file=file)
        if time.monotonic() > end_s or found.keys() == set(names):
            return list(found.values())


def found_commands():
    lines = FOUND_SEEDS.read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def main():
    parser = argparse.ArgumentParser(prog="scripts/test --search", description=__doc__)
    parser.add_argument("minutes", type=float, help="no new round starts after this time")
    parser.add_argument("--only", nargs="+", choices=NAMES)
    options = parser.parse_args()
    commands = search(options.only or random.sample(NAMES, len(NAMES)), options.minutes)
    for command in commands:
        print(f"FAILED, and added to {FOUND_SEEDS.relative_to(ROOT)}: python -m {command}")
    return 1 if commands else 0


if __name__ == "__main__":
    sys.exit(main())

"""The command line of a simulation of whole brokers: run seeds, replay one, or search for bugs."""

from __future__ import annotations

import argparse
import gc
import os
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context
from typing import Any

Bugs = Mapping[str, Callable[[], AbstractContextManager[Any]]]


@dataclass(frozen=True)
class Search:
    run_seed: Callable[..., int]
    planted_bugs: Callable[[], Bugs]
    """A function, because it is sent to other processes."""

    def main(self, program: str, description: str | None) -> int:
        parser = argparse.ArgumentParser(prog=f"python -m {program}", description=description)
        parser.add_argument("--seeds", type=int, default=300)
        parser.add_argument("--first", type=int, default=0)
        parser.add_argument("--every", type=int, default=1, help="the distance between seeds")
        parser.add_argument("--jobs", type=int, default=os.cpu_count())
        parser.add_argument("--replay", type=int, metavar="SEED")
        parser.add_argument(
            "--planted",
            nargs="*",
            metavar="BUG",
            choices=list(self.planted_bugs()),
            help="search for these bugs, or all; with --replay, plant them",
        )
        options = parser.parse_args()
        if os.environ.get("PYTHONHASHSEED") != "0":  # It decides the order of sets.
            os.execve(
                sys.executable,
                [sys.executable, *sys.orig_argv[1:]],
                {**os.environ, "PYTHONHASHSEED": "0"},
            )
        if options.replay is not None:
            with ExitStack() as stack:
                for bug in options.planted or ():
                    stack.enter_context(self.planted_bugs()[bug]())
                print(self.run_seed(options.replay, is_verbose=True), "steps")
            return 0
        seeds = range(options.first, options.first + options.seeds * options.every, options.every)
        with ProcessPoolExecutor(
            options.jobs, get_context("fork"), initializer=partial(gc.set_threshold, 50_000)
        ) as pool:
            if options.planted is not None:
                bugs = options.planted or self.planted_bugs()
                found_count = sum(pool.map(partial(self._finds, seeds), bugs))
                print(f"{found_count} of {len(bugs)} planted bugs found")
                return 0 if found_count >= 0.9 * len(bugs) else 1
            failed_count = sum(pool.map(self._fails, seeds))
        print(f"{len(seeds)} seeds, {failed_count} failed")
        return 1 if failed_count else 0

    def _finds(self, seeds: range, bug: str) -> bool:
        """Whether a seed fails with the bug, and passes without it."""
        for seed in seeds:
            with self.planted_bugs()[bug]():
                has_failed = self._fails(seed, f"{bug}: ")
            if has_failed and not self._fails(seed, "without a planted bug: "):
                return True
        print(f"{bug}: not found", flush=True)
        return False

    def _fails(self, seed: int, label: str = "") -> bool:
        try:
            self.run_seed(seed)
        except Exception as error:
            print(f"{label}seed {seed}: {error!r}"[:300], flush=True)
            return True
        return False

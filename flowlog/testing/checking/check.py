"""`fl.testing.check`: do an app's results survive faults?"""

from __future__ import annotations

import logging
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, cached_property
from typing import Final

from flowlog.errors import ConfigError
from flowlog.running.app import App
from flowlog.streams.errors import ProcessingError
from flowlog.streams.topology.graph.resources import Fakes

from .inputs import GivenInputs, by_time, steps_of
from .results import Difference, Results, differences
from .runs import Runs

RUNS_MAX: Final = 10
RUNS_MIN: Final = 3
RECORDS_IN_ALL_RUNS: Final = 300
DELAYED_RUNS: Final = 10


def check(
    app: App,
    inputs: GivenInputs,
    *,
    seed: int | None = None,
    runs: int | None = None,
    partitions: int | None = None,
    resources: Fakes | None = None,
) -> None:
    """Check that an app gives the same results on several workers that fail as on one that does not.

    The workers are simulated in this process. They stop, die, freeze and lose their disks, and each
    has its own copy of the app's global variables. Tables, output topics and dead letters are compared.
    It warns if a step gets a key's records out of the order of time, and sorted input gives other results.

    Args:
        inputs: a dict from topics to lists of values or `fl.rec(value, key=...)`, sent topic after
            topic; or a function that gets an `Inputs` and calls its `send`, as with `app.test()`.
        seed: make only this run, to replay a failure.
        runs: how many seeds to try, from 0 on; 3 to 10 unless given, fewer for more records.
        partitions: the partition count of topics that do not specify one. Unless given it is the
            app's, or that of a topic that has one, or 3.
        resources: objects that replace resources, as in `app.test()`. All workers and runs share them.

    Raises:
        AssertionError: a result differs, or the app fails only with faults. The message has the seed.
        ProcessingError: a step raised without any fault, and its policy is to stop.
        ConfigError: there are no records, or the app has no such topic.
    """
    __tracebackhide__ = True  # for pytest
    for name, number in ("runs", runs), ("partitions", partitions):
        if number is not None and number < 1:
            raise ConfigError(f"{name}={number}", hint="at least 1")
    if seed is not None and runs is not None:
        raise ConfigError("seed= makes one run", hint="leave out runs=")
    with app._registry.in_memory():
        steps = steps_of(app.topology(), inputs)
        runs = runs or max(RUNS_MIN, min(RUNS_MAX, RECORDS_IN_ALL_RUNS // len(steps)))
        comparison = _Comparison(Runs(app, steps, partitions, resources))
        with _without_logs():
            for run_seed in range(runs) if seed is None else [seed]:
                if problem := comparison.problem(run_seed):
                    raise AssertionError(f"{problem}\n{_replay(run_seed)}")
            findings = comparison.out_of_order(Runs(app, by_time(steps), partitions, resources))
    for finding in findings:
        warnings.warn(finding, stacklevel=2)
    for place in sorted(comparison.unfixed):
        warnings.warn(_UNFIXED % place, stacklevel=2)


_UNFIXED: Final = (
    "%s is not fully checked: even without faults it depends on when tables commit their updates,"
    " or on the order of records from different partitions"
)


class _Comparison:
    """A comparison of runs with an undisturbed one, which it makes at once."""

    def __init__(self, runs: Runs) -> None:
        self.unfixed: set[str] = set()
        """The topics and tables whose differences mere delays explain."""
        self._runs = runs
        self._varying: set[str] = set()
        self._delayed_seeds = list(range(DELAYED_RUNS))
        self._expected = runs.run("undisturbed")
        runs.variables.keep_changed()

    def problem(self, seed: int) -> str:
        """What is wrong with this seed; "" if nothing is."""
        self._runs.variables.forget()
        try:
            results = self._runs.run("faults", seed)
        except Exception as error:
            lines = f"the app fails only with faults: {error}", self._hint(), _replay(seed)
            raise AssertionError("\n".join(filter(None, lines))) from error
        uses_variables = cache(lambda: self._uses_variables(seed, results))
        for difference in differences(self._expected, results):
            if self._unrepeatable is not None:
                return _describe(self._unrepeatable, "first run", "second run") + _UNREPEATABLE
            if uses_variables() or not self._varies(difference.place.title):
                text = _describe(difference, "undisturbed", "with faults")
                return f"{text}\n{self._hint() or _LOST}"
            self.unfixed.add(difference.place.title)
        return ""

    def out_of_order(self, in_order: Runs) -> list[str]:
        """The worker's warnings about order, unless sorted input shows that the order does not matter."""
        findings = list(self._runs.out_of_order.values())
        if not findings:
            return []
        with suppress(ProcessingError):  # Then the order matters.
            is_same = not any(differences(self._expected, in_order.run("undisturbed")))
            if is_same and not in_order.out_of_order:
                return []
        return findings

    def _uses_variables(self, seed: int, results: Results) -> bool:
        """Whether the same run gives other results if no worker loses its variables."""
        if not self._runs.variables.changed:
            return False
        return any(differences(results, self._runs.run("faults", seed, shares_variables=True)))

    @cached_property
    def _unrepeatable(self) -> Difference | None:
        return next(differences(self._expected, self._runs.run("undisturbed")), None)

    def _varies(self, title: str) -> bool:
        """Whether mere delays change a topic or table: flowlog promises no fixed result for it."""
        while title not in self._varying and self._delayed_seeds:
            results = self._runs.run("delays", self._delayed_seeds.pop())
            self._varying.update(
                difference.place.title for difference in differences(self._expected, results)
            )
        return title in self._varying

    def _hint(self) -> str:
        names = ", ".join(self._runs.variables.changed)
        return names and (
            f"The app changes the variable {names}. Each worker has its own, and loses it when it"
            " stops: keep state in a table or an fl.State."
        )


_UNREPEATABLE: Final = (
    "\nNeither run had a fault. Does a step read the clock or random numbers, or keep state in an"
    " object of its own?"
)
_LOST: Final = (
    "Does a step keep something that is not stored, or change a value that it only reads?"
)


def _describe(difference: Difference, first: str, second: str) -> str:
    width = max(len(first), len(second)) + 1
    sides = zip((first, second), difference.sides(), strict=True)
    return "\n  ".join(
        [str(difference.place), *(f"{f'{label}:':{width}} {text}" for label, text in sides)]
    )


def _replay(seed: int) -> str:
    return f"To replay it: fl.testing.check(app, inputs, seed={seed})"


@contextmanager
def _without_logs() -> Iterator[None]:
    """Silence flowlog's logs during the block.

    The undisturbed run has logged what concerns the user; the others would log each fault.
    """
    logger = logging.getLogger("flowlog")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)

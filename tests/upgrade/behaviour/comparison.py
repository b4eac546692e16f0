"""Runs the same seeds with two flowlogs, each in a process of its own, and finds the differences."""

import json
import os
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from tests.upgrade.releases import ROOT, TREE, command
from tests.waiting import stretched

SHOWN_LINES = 4
COMPARABLE = "finished", "stopped"


def runs_of(release, seeds, schedule=0):
    """For each seed, what `observations.observe` returns with the flowlog of a release, or the tree's."""
    python = Path(command(release)).with_name("python")
    source = ROOT if release == TREE else python.parents[1] / "source"
    arguments = [python, "-P", Path(__file__).with_name("side.py"), source, schedule, *seeds]
    env = os.environ | {"POLARS_MAX_THREADS": "1"}
    done = subprocess.run(
        list(map(str, arguments)),
        capture_output=True,
        text=True,
        env=env,
        timeout=stretched(60 + 5 * len(seeds)),
    )
    assert done.returncode == 0, f"{release}: {done.stderr[-8000:]}"
    return list(map(json.loads, done.stdout.splitlines()))


@dataclass(frozen=True)
class Difference:
    """One thing that differs between two runs of an app.

    step: the name of the step that it belongs to; "" if it is about the whole app.
    what: such as "results", "dead letters", "late records", "rows", "calls" or "end".
    steps: by name, the `traits` and `sources` of all steps; see `observed_apps.Step`.
    """

    seed: int
    step: str
    what: str
    earlier: list[str]
    later: list[str]
    steps: dict[str, dict]

    @property
    def lost(self):
        """The lines that only the earlier run has."""
        return list((Counter(self.earlier) - Counter(self.later)).elements())

    @property
    def gained(self):
        return list((Counter(self.later) - Counter(self.earlier)).elements())

    def is_at(self, *traits):
        """Whether its step has all these traits, such as "window" and "emit=close"."""
        return self.step in self.steps and set(traits) <= set(self.steps[self.step]["traits"])

    def is_at_or_after(self, *traits):
        """Whether its step has all these traits, or gets its records from such a step in any way."""
        sources = self.steps[self.step]["sources"] if self.step in self.steps else []
        return self.is_at(*traits) or any(
            replace(self, step=source).is_at_or_after(*traits) for source in sources
        )

    def is_behind(self, first, second):
        """Whether it is at or behind a step with the trait `second`, whose input is from one with `first`.

        Plain functions that keep the key may stand between these two.
        """

        def sources(name):
            return self.steps[name]["sources"] if name in self.steps else []

        def has(name, trait):
            return name in self.steps and trait in self.steps[name]["traits"]

        def is_from_first(name):
            return has(name, first) or (
                has(name, "plain") and any(map(is_from_first, sources(name)))
            )

        def follows(name):
            is_second = has(name, second) and any(map(is_from_first, sources(name)))
            return is_second or any(map(follows, sources(name)))

        return follows(self.step)

    def __str__(self):
        head = f"{self.step or 'app'}, {self.what}: {len(self.earlier)} earlier, {len(self.later)} later"
        lines = [f"only earlier: {line}" for line in self.lost[:SHOWN_LINES]]
        lines += [f"only later:   {line}" for line in self.gained[:SHOWN_LINES]]
        if not lines:
            pairs = zip(self.earlier, self.later, strict=True)
            first = next(pair for pair in pairs if pair[0] != pair[1])
            lines = [
                f"in another order, first at: {first[0]}",
                f"where the later has:        {first[1]}",
            ]
        return "\n    ".join([head, *lines])


def differences_of(earlier, later):
    """An app that the earlier side cannot run is not compared."""
    if earlier["end"] not in COMPARABLE:
        return []
    seed, steps = earlier["seed"], {step["name"]: step for step in earlier["steps"]}
    if earlier["end"] != later["end"]:
        end = f"{later['end']} {later.get('error', '')}".strip()
        return [Difference(seed, "", "end", [earlier["end"]], [end], steps)]
    if earlier["app"] != later["app"]:  # The generator asks whether a view is a table.
        apps = (run["app"].splitlines() for run in (earlier, later))
        return [Difference(seed, "", "steps", *apps, steps)]
    old, new = (
        {(step, what): lines for step, what, lines in run["observations"]}
        for run in (earlier, later)
    )
    return [
        Difference(seed, *place, old.get(place, []), new.get(place, []), steps)
        for place in old | new
        if old.get(place, []) != new.get(place, [])
    ]


class Comparison:
    """The runs of two sides, and their differences apart from those that the `corrections` excuse."""

    def __init__(self, earlier, later, corrections=()):
        self.earlier, self.later = earlier, later
        self.compared = [run for run in earlier if run["end"] in COMPARABLE]
        self.excused = dict.fromkeys(corrections, 0)
        """How many differences each correction has excused."""
        self.differences = []
        for runs in zip(earlier, later, strict=True):
            for difference in differences_of(*runs):
                fitting = [each for each in corrections if each.excuses(difference)]
                for correction in fitting:
                    self.excused[correction] += 1
                self.differences += [] if fitting else [difference]

    @classmethod
    def of(cls, earlier, later, seeds, corrections=(), *, schedule=0):
        """Run both releases at once. The later one runs with this `schedule`."""
        with ThreadPoolExecutor(2) as pool:
            sides = pool.map(runs_of, (earlier, later), (seeds, seeds), (0, schedule))
            return cls(*sides, corrections)

    def report(self):
        """Each seed that has differences, with its app."""
        parts = []
        for earlier, later in zip(self.earlier, self.later, strict=True):
            if found := [each for each in self.differences if each.seed == earlier["seed"]]:
                parts += [
                    f"seed {earlier['seed']}: {earlier['app']}",
                    *(f"  {each}" for each in found),
                ]
                parts += [later.get("trace", "")]
        return "\n".join(parts)

    def not_compared(self):
        """By reason, the seeds that the earlier side has refused or broken on."""
        seeds = {}
        for run in self.earlier:
            if run["end"] not in COMPARABLE:
                reason = re.sub(r"\bn\d+\b", "STEP", run["error"])[:100]
                seeds.setdefault(f"{run['end']} with {reason}", []).append(run["seed"])
        return seeds

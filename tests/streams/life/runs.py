"""One life: the app, its operations, its traffic and its faults, all from one seed."""

import random
import traceback
from contextlib import closing
from dataclasses import dataclass, field
from itertools import combinations, product

from tests.streams.accepted_apps import Warnings
from tests.streams.life.advice import enter
from tests.streams.life.life import Life
from tests.streams.life.model import BrokenRuleError
from tests.streams.life.operations import OPERATIONS, NotNowError, fix_all
from tests.streams.life.program import CHOICES, Program, with_needs
from tests.streams.life.records import FAILING

APPS_MAX = 10


@dataclass
class Biography:
    """done: the operations that have run. kind: of the failure; "" if there is none."""

    seed: int
    done: list = field(default_factory=list)
    kind: str = ""
    story: list = field(default_factory=list)
    details: list = field(default_factory=list)

    def __str__(self):
        return "\n    ".join([f"  seed {self.seed}", *self.story])


def draw(pick, pair, names):
    """A program, and operations that include the pair."""
    chosen = list(pair)
    for _ in range(pick.choice((1, 1, 2))):
        chosen.insert(pick.choice((0, len(chosen))), pick.choice(names))
    needed = [pick.choice(OPERATIONS[name].needs) for name in chosen if OPERATIONS[name].needs]
    parts = with_needs(["spent", *needed, *pick.sample(CHOICES, pick.randint(1, 4))])
    broken = frozenset(step for step in Program(parts).having(FAILING) if pick.random() < 0.25)
    return Program(parts, skips=pick.random() < 0.1, broken=broken), chosen


def live(seed, program, operations):
    """Check the rules after each operation, and stop at the first failure."""
    life = Life(program, seed)
    biography, stage = Biography(seed, story=life.story), "the start"
    with Warnings() as warnings, closing(life.simulation):
        try:
            life.sell(len(FAILING) + 1)
            life.check()
            for stage in operations:
                if _operate(life, stage):
                    biography.done.append(stage)
            stage = "the last replay"
            _replay_all(life)
        except Exception as error:
            kind = error.kind if isinstance(error, BrokenRuleError) else repr(error)[:90]
            biography.kind = f"{kind}, at {stage}"
            life.tell(f"FAILED: {error}")
            warnings.append(traceback.format_exc())
    biography.details = [life.program.text(), *life.simulation.events, *warnings]
    return biography


def pair_of(seed, names=None):
    """Consecutive seeds go through all ordered pairs of operations."""
    pairs = list(product(names or OPERATIONS, repeat=2))
    random.Random(0).shuffle(pairs)
    return pairs[seed % len(pairs)]


def run(seed, names=None, pair=None):
    """If an operation of the pair finds nothing to act on, the seed draws another app."""
    pick, names, pair = random.Random(seed), list(names or OPERATIONS), pair or pair_of(seed, names)
    for _ in range(APPS_MAX):
        biography = live(seed, *draw(pick, pair, names))
        if biography.kind or pair in combinations(biography.done, 2):
            break
    return biography


def _operate(life, name):
    operation = OPERATIONS[name]
    life.tell(f"-- {name}")
    if not operation.is_quiet and life.chance(0.6):
        life.sell(4, within_s=life.random.choice((0.2, 3)))
        life.simulation.run_for(0.2)
    try:
        operation.run(life)
    except NotNowError:
        life.tell("nothing to do")
        life.check()
        return False
    if not life.is_running:
        life.deploy()
    life.sell(life.random.randint(0, 3), within_s=0.5)
    if life.chance(0.25):
        life.tell("faults")
        life.simulation.disturb(1, fault_count=2)
    life.check()
    return True


def _replay_all(life):
    """An open letter accounts for a record only if its replay gives each result once."""
    if life.letters():
        life.tell("-- the last replay")
        fix_all(life)
        enter(life, "flowlog dlq replay shop")
        life.check()

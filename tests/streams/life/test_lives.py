"""An app keeps the four rules through deploys, commands and faults; see docs/decisions, 0023."""

import pytest

from tests.streams.life import planted
from tests.streams.life.operations import OPERATIONS
from tests.streams.life.program import Program, with_needs
from tests.streams.life.runs import live, run
from tests.streams.simulation.planted import Bug

pytestmark = pytest.mark.thorough

NAMES = list(OPERATIONS)
PAIRS = list(zip(NAMES, reversed(NAMES), strict=True))
"""Each operation comes first once, and second once."""
STORIES = {
    "rebuild": ("totals ledger forward reminders", "", "backfill_table rebuild"),
    "reset": ("spent-copy turnover forward", "spent", "add_derived_table reset"),
    "restore": ("overall source forward", "checked", "restore_broker replay_letters"),
}
"""The parts of an app, its broken steps, and its operations."""
RARE_STORIES = {
    "erased while removed": ("counted", "", "remove_table forget revert_code"),
    "erased while its task was removed": ("totals-copy", "", "remove_table forget revert_code"),
    "repartitioned while removed": ("turnover", "", "remove_table repartition revert_code"),
    "letters are erased": ("counted", "spent checked", "forget replay_letters forget reset"),
    "rollback to plain events": ("forward", "", "rebuild forget rollback"),
    "an event's letter outlives its command": ("turnover", "turnover", "expire_input reset"),
    "backfilled twice": ("", "", "backfill_table bring_table_back"),
    "migrated, and removed for a while": ("counted", "", "migrate bring_table_back"),
    "changing rows lose commits": ("matches extremes podium places queued", "", "lose_commits"),
    "the clock and totals": ("recent above levels", "", "freeze_for_days rebuild rollback forget"),
    "changing rows freeze": ("loners matches podium queued", "", "freeze_for_days"),
}
"""Few random lives have these."""
BUGS = {
    "a reset keeps the letters of records that it reads again": (
        "reset",
        Bug(
            "control.commands.reset:_drop_letters",
            'store.ask(letters, "dropped", READ_AGAIN)',
            "pass",
        ),
    ),
    "a new version writes results while it is built": (
        "rebuild",
        Bug("stored.versions:role_of", "is_live=False", "is_live=True"),
    ),
    "a sink ignores the offsets of its target": (
        "rebuild",
        Bug(
            "control.resources.sink_starts:_wanted_start",
            "offset=offset, position=position",
            "offset=held.start, position=position",
        ),
    ),
}


def tell(story):
    parts, broken, operations = map(str.split, (STORIES | RARE_STORIES)[story])
    return live(0, Program(with_needs(["spent", *parts]), broken=frozenset(broken)), operations)


@pytest.mark.parametrize("seed", range(len(PAIRS)))
def test_a_random_life_keeps_the_rules(seed):
    biography = run(seed, pair=PAIRS[seed])
    assert not biography.kind, str(biography)
    assert set(PAIRS[seed]) <= set(biography.done)


@pytest.mark.parametrize("story", STORIES)
def test_a_chosen_life_keeps_the_rules(story):
    biography = tell(story)
    assert not biography.kind, str(biography)
    assert biography.done == STORIES[story][2].split()


@pytest.mark.parametrize("story", RARE_STORIES)
def test_a_rare_life_keeps_the_rules(story):
    biography = tell(story)
    assert not biography.kind, str(biography)
    assert biography.done == RARE_STORIES[story][2].split()


def test_a_seed_gives_the_same_life():
    assert tell("rebuild") == tell("rebuild")


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_breaks_a_rule(name):
    story, bug = BUGS[name]
    with bug.planted():
        assert tell(story).kind.startswith("rule ")


@pytest.mark.parametrize("name", planted.BUGS)
def test_a_bug_can_still_be_planted(name):
    operation, bug = planted.BUGS[name]
    function, wrong = bug.compiled()
    assert operation in OPERATIONS
    assert function.__name__ == wrong.co_name


def test_random_lives_find_a_planted_bug():
    assert planted.search("windows close before a history has ended", range(1_000))


def test_lives_find_a_standby_that_keeps_lost_commits():
    operation, bug = planted.BUGS["a standby keeps the commits that the broker has lost"]
    program = Program(with_needs(["odd"]))
    with bug.planted():
        kinds = (live(seed, program, [operation]).kind for seed in range(30))
        assert "differs from its changelog" in next(filter(None, kinds))

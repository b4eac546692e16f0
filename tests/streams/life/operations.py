"""What happens to an app over the years. Each operation is a function of the life, which is at rest."""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, replace

from flowlog.streams.control.commands.rebuild.version_diff import diff_versions
from tests.streams.life.advice import enter, follow
from tests.streams.life.model import BrokenRuleError
from tests.streams.life.program import DERIVED, FOLDS, HISTORIES, NEEDS, SINKS, TABLE_SINKS, WINDOWS
from tests.streams.life.records import FAILING, USERS
from tests.streams.life.views import VIEWS

OPERATIONS = {}


class NotNowError(Exception):
    """The operation finds nothing to act on. It does not count as covered."""


@dataclass(frozen=True)
class Operation:
    """`needs`: the app starts with one of these parts. `is_quiet`: no records arrive meanwhile."""

    run: Callable
    needs: tuple
    is_quiet: bool


def operation(*needs, is_quiet=False):
    def add(run):
        OPERATIONS[run.__name__] = Operation(run, needs, is_quiet)
        return run

    return add


def one_of(life, choices):
    if not choices:
        raise NotNowError
    return life.random.choice(choices)


def revised(life, table=None):
    """The program with another function for a table. A step may also break, or be fixed."""
    program = life.program.raised("revisions", table or one_of(life, life.program.having(FOLDS)))
    if life.chance(0.5):
        return program
    return replace(program, broken=program.broken ^ {one_of(life, program.having(FAILING))})


def add(life, choices, *, backfill):
    parts, backfilled = life.program.parts, life.program.backfilled
    new = {
        one_of(
            life,
            [x for x in choices if x not in parts and parts >= NEEDS.get(x, set()) - {"checked"}],
        )
    }
    backfilled = backfilled | new if backfill else backfilled - new
    life.edit(replace(life.program, parts=parts | new, backfilled=backfilled))
    life.deploy()


def next_version(life, program):
    life.edit(replace(program, version=program.version + 1))


# Deploys


@operation()
def change_function(life):
    life.edit(revised(life))
    life.deploy(is_rolling=life.chance(0.5))


@operation()
def change_form(life):
    program = life.program
    table = one_of(life, [one for one in program.having(FOLDS) if program.forms.get(one, 0) < 2])
    life.edit(program.raised("forms", table))
    life.deploy()


@operation()
def revert_code(life):
    """Deploy the previous code of this version again."""
    now = life.program
    earlier = [one.model.program for one in life.snapshots]
    earlier = [replace(one, version=now.version, is_erasable=now.is_erasable) for one in earlier]
    if not (earlier := [one for one in earlier if one != now]):
        change_function(life)
        life.check()
    life.edit(earlier[-1] if earlier else now)
    life.deploy()


@operation()
def add_table(life):
    add(life, ("counted", "totals", "minutes", "turnover"), backfill=False)


@operation()
def add_derived_table(life):
    add(life, (*DERIVED, *VIEWS), backfill=False)


@operation("counted", "totals", "odd", "overall")
def remove_table(life):
    program = life.program
    tables = program.having((*FOLDS, *DERIVED, *VIEWS))
    table = one_of(life, [one for one in tables if one != "spent"])
    life.edit(replace(program, parts=program.parts - {table, f"{table}-copy"}))
    life.deploy()


@operation("counted", "totals", "odd", "named", "overall")
def bring_table_back(life):
    """A release is taken back for a while, and then deployed again."""
    program = life.program
    remove_table(life)
    life.sell(4)
    life.check()
    life.edit(program)
    life.deploy()


@operation(*TABLE_SINKS)
def bring_sink_back(life):
    """A table goes on for a while without its sink."""
    program = life.program
    life.edit(replace(program, parts=program.parts - {one_of(life, program.having(TABLE_SINKS))}))
    life.deploy()
    life.sell(4)
    life.check()
    life.edit(program)
    life.deploy()


@operation()
def backfill_table(life):
    add(life, ("counted", "totals", "turnover"), backfill=True)


@operation()
def backfill_window(life):
    add(life, WINDOWS, backfill=True)


@operation()
def backfill_derived_table(life):
    add(life, (*DERIVED, *VIEWS), backfill=True)


@operation()
def backfill_sink(life):
    add(life, SINKS, backfill=True)


@operation()
def load_history(life):
    add(life, HISTORIES, backfill=False)


@operation()
def migrate(life):
    program = life.program
    steps = [one for one in program.having((*FOLDS, "remind")) if program.forms.get(one, 0) < 2]
    step = one_of(life, steps)
    life.edit(replace(program.raised("forms", step), migrated=program.migrated | {step}))
    life.deploy()


# Commands


@operation()
def rebuild(life):
    program = revised(life)
    if "minutes" in program.parts and life.chance(0.5):
        program = replace(program, minutes=program.minutes + 2)
    next_version(life, program)
    enter(life, "flowlog app rebuild shop.py")


@operation("mails", "reminders", "totals", "forward")
def rebuild_table(life):
    table = one_of(life, life.program.having(FOLDS))
    next_version(life, revised(life, table))
    own = f"flowlog app rebuild shop.py --table {table}"
    enter(life, own if life.chance(0.5) else _planned_command(life))


def _planned_command(life):
    """If dead letters are in the way, the plan says so first."""
    plan = life.survey()
    if plan.command.startswith("flowlog dlq list"):
        follow(life, plan.findings[0].error())
        plan = life.survey()
    return plan.command


@operation(is_quiet=True)
def hold_and_promote(life):
    """The diff is true, and a held version changes nothing."""
    next_version(life, revised(life, "spent"))
    enter(life, "flowlog app rebuild shop.py --hold")
    if not life.versions().next:  # A refusal has advised another way.
        return
    held, life.program = life.program, life.model.program
    life.check()
    if not life.model.expired and not life.model.dropped and not life.letters():
        _check_diff(life, held)
    life.sell(3)
    life.check()
    life.program = held
    enter(life, "flowlog app promote shop.py")


def _check_diff(life, held):
    old, new = dict(life.look().rows["spent"]), life.model.batch("spent", held)
    changed = [key for key in old.keys() & new.keys() if old[key] != new[key]]
    expected = len(new.keys() - old.keys()), len(changed), len(old.keys() - new.keys())
    diff = diff_versions(life.simulation.admin, "shop", life.load(held).topology())
    found = [(x.added, x.changed, x.removed) for x in diff.tables if x.table == "spent"]
    if found != [expected]:
        raise BrokenRuleError(2, "the diff is wrong", f"{found}, not {expected}")


@operation()
def rollback(life):
    if life.model.previous is None:
        life.random.choice((rebuild, rebuild_table))(life)
        life.sell(3)
        life.check()
    if life.model.previous is None:
        raise NotNowError
    life.edit(life.model.previous[0])
    enter(life, "flowlog app rollback shop.py")


@operation()
def repartition(life):
    count = len(life.cluster.topics[f"{life.program.id}-spent-changelog"])
    if count > 4:
        raise NotNowError
    enter(life, f"flowlog app repartition shop.py {2 * count}")


@operation(*SINKS)
def resync_sink(life):
    sink = one_of(life, life.program.having(SINKS))
    life.tell(f"somebody deletes rows from the target of {sink}")
    target = life.outside.targets[sink]
    keys = sorted({key for key, _ in target.rows})[::2]
    target.rows = [row for row in target.rows if row[0] not in keys]
    enter(life, f"flowlog sink resync shop.py {sink}")


@operation(is_quiet=True)
def forget(life):
    user = one_of(life, USERS)
    enter(life, f"flowlog app forget shop.py --key {user}")
    life.register(user)


@operation()
def reset(life):
    life.edit(revised(life))
    enter(life, "flowlog app reset shop.py")


def have_letters(life):
    if life.program.skips:
        raise NotNowError
    if not life.letters():
        life.edit(replace(life.program, broken=frozenset(life.program.having(FAILING))))
        life.deploy()
        life.sell(len(FAILING))
        life.check()


def fix_all(life):
    if life.program.broken:
        life.edit(replace(life.program, broken=frozenset()))
        life.deploy()


@operation(is_quiet=True)
def replay_letters(life):
    have_letters(life)
    if life.chance(0.7):
        fix_all(life)
    enter(life, "flowlog dlq replay shop")


@operation(is_quiet=True)
def drop_letters(life):
    have_letters(life)
    enter(life, "flowlog dlq drop shop")


# Time and accidents


@operation(is_quiet=True)
def expire_input(life):
    """Retention deletes the orders and commands that the app has read."""
    for topic in "orders", "shop-accounts-commands":
        for log in life.cluster.topics.get(topic, ()):
            log.start_offset = log.stable_offset
    life.model.expired |= life.model.numbers


@operation()
def grow_input(life):
    """Somebody adds partitions to the orders while the workers are stopped."""
    if (count := len(life.cluster.topics["orders"])) > 4:
        raise NotNowError
    life.stop()
    life.simulation.admin.add_partitions("orders", 2 * count)
    life.sell(4)


def a_dump(life):
    """A check since the last reset. An earlier dump has the rows that the user was told to delete."""
    counts = [one.model.reset_count for one in life.snapshots]
    return life.random.randrange(counts.index(counts[-1]), len(counts))


@operation(*SINKS, is_quiet=True)
def restore_target(life):
    sink, at = one_of(life, life.program.having(SINKS)), a_dump(life)
    life.sell(3)
    life.check()
    if life.chance(0.5):
        life.tell("a minute passes")
        life.cluster.clock.advance(60)
        life.settle()
    life.stop()
    life.tell(f"restore the target of {sink} to check {at}")
    life.outside.targets[sink].restore(life.snapshots[at].dumps[sink])


@operation(is_quiet=True)
def restore_broker(life):
    """The code of that time is deployed too. The targets stay, or go back at least as far."""
    at = one_of(life, range(len(life.snapshots)))
    life.sell(3)
    life.check()
    life.stop()
    del life.snapshots[at + 1 :]
    life.tell(f"restore the broker to check {at}")
    life.snapshots[at].broker.restore(life.cluster)
    life.model = life.model.go_back_to(deepcopy(life.snapshots[at].model))
    life.program = life.model.program
    if life.chance(0.5):
        at = a_dump(life)
        life.tell(f"restore the targets to check {at}")
        for sink, dump in life.snapshots[at].dumps.items():
            life.outside.targets[sink].restore(dump)
    life.sell(life.random.choice((0, 10)))


def some_workers(life):
    sessions = life.simulation.sessions()
    return life.random.sample(sessions, life.random.randint(0, len(sessions)))


@operation(is_quiet=True)
def lose_commits(life):
    """The broker loses power, and the commits since a check. The workers go on, or are frozen."""
    life.run_with_standbys()
    before = life.snapshots[-1]
    life.sell(life.random.randint(1, 4))
    life.check()
    life.snapshots.pop()
    with life.simulation.frozen(some_workers(life)):
        life.tell("the broker loses its last commits")
        before.broker.lose_later_writes(life.cluster)
        life.model = life.model.go_back_to(deepcopy(before.model))
        life.sell(life.random.choice((0, 4, 10)))
        life.simulation.run_for(life.random.choice((0, 2, 8)))
    life.check()


@operation(is_quiet=True)
def freeze_for_days(life):
    """The other workers go on for a while, and compaction removes the deletes that they write."""
    life.run_with_standbys()
    with life.simulation.frozen(some_workers(life)):
        life.sell(8, within_s=8)
        life.simulation.run_for(12)
        life.tell("days pass")
        life.simulation.pass_days(life.random.choice((2, 10)))
        life.sell(life.random.choice((0, 4)))
        life.simulation.run_for(life.random.choice((0, 8)))

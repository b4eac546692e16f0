"""The user's terminal: runs command lines, and follows the advice of each refusal literally."""

import re
from dataclasses import replace
from itertools import pairwise

from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.offset_checks import missing_input
from flowlog.streams.control.commands.reset import connector_notes, plan_reset, survey_reset
from flowlog.streams.control.resources.letters import ERASED, AppLetters
from flowlog.testing.workers import NotSettledError
from tests.streams.life.model import BrokenRuleError
from tests.streams.life.program import FOLDS, STREAM_SINKS
from tests.streams.simulation import commands

COMMANDS = {}
"""By their first words. Each takes the life and the other words, and tells the model what it means."""
REPEATS_MAX = 3


def command(name):
    return lambda function: COMMANDS.setdefault(f"flowlog {name}", function)


def enter(life, line):
    """Run a command line. After a refusal, follow the advice, which may be to run it again."""
    while line:
        life.tell(f"$ {line}")
        words, before = line.split(), _stored(life)
        if (run := COMMANDS.get(" ".join(words[:3]))) is None:
            raise BrokenRuleError(4, f"the advice needs {' '.join(words[:3])}", line)
        try:
            return run(life, words[3:])
        except FlowlogError as error:
            if gone := before - _stored(life):
                raise BrokenRuleError(4, f"{error.code} comes after a change", gone) from error
            line = follow(life, error, line)


def _stored(life):
    """The live version, and the identities of its topics."""
    prefix, ids = f"{life.model.program.id}-", life.cluster.topic_ids
    return {life.versions().live, *(one for one in ids.items() if one[0].startswith(prefix))}


def follow(life, error, line=""):
    """`line`: the refused command, or "" if a worker has exited. Returns the line to enter next."""
    life.tell(f"{error.code}: {error} | hint: {error.hint} | try: {error.try_command}")
    life.followed.append(str(error))
    if life.followed.count(str(error)) > REPEATS_MAX or len(life.followed) > 10 * REPEATS_MAX:
        raise BrokenRuleError(4, f"the advice of {error.code} does not help", error)
    if "empty the target, and add --emptied --accept-gap" in error.hint and life.doubled:
        life.outside.targets[line.split()[4]].rows.clear()
        return f"{line} --emptied --accept-gap"
    if error.hint.endswith("delete the sink's rows from the target, and add --emptied"):
        life.stop()
        life.outside.targets[line.split()[4]].rows.clear()
        return f"{line} --emptied"
    if line and (flag := re.search(r"--accept-[a-z-]+", error.hint)):
        return f"{line} {flag[0]}"
    if " rebuild " in line and (flag := re.search(r"rebuild with (--table \S+)", error.hint)):
        return f"{line} {flag[1]}"
    if quoted := re.search(r"flowlog sink resync \S+ [\w-]+( --accept-gap)?", error.hint):
        enter(life, quoted[0])
        return line
    for phrase, remedy in REMEDIES.items():
        if phrase in error.hint:
            remedy(life)
            return line
    if re.search(r"version=\S* and run flowlog app rebuild", error.hint):
        rebuild_instead(life, error)
        return ""
    if not error.try_command:
        hint = re.sub(r"\d+", "N", error.hint)[:50]
        raise BrokenRuleError(4, f"{error.code} has no command to try ({hint})", error)
    enter(life, error.try_command)
    is_instead = error.try_command.startswith(("flowlog app reset", "flowlog app rebuild"))
    return "" if is_instead else line


def drop_letters(life):
    enter(life, "flowlog dlq drop shop")


def start_live_version(life):
    wanted, life.program = life.program, life.model.program
    life.deploy()
    life.settle()
    life.program = wanted


def rebuild_instead(life, error):
    if "start the previous code" in error.hint and not life.is_running:
        start_live_version(life)
    named = re.search(r"version=(\d+)", error.hint)
    version = int(named[1]) if named else life.model.program.version + 1
    life.edit(replace(life.program, version=version))
    enter(life, error.try_command or "flowlog app rebuild shop.py")


def make_erasable(life):
    life.edit(replace(life.program, is_erasable=True))
    life.deploy()
    life.sell(4)
    life.check()


def stay_erasable(life):
    life.edit(replace(life.program, is_erasable=True))


def undo_deploy(life):
    life.edit(life.snapshots[-1].model.program)


def give_up_backfill(life):
    added = life.program.parts - life.snapshots[-1].model.program.parts
    life.edit(replace(life.program, backfilled=life.program.backfilled - added))
    for sink in added:
        life.model.resync(sink, accepts_gap=True)


def leave_out_migrations(life):
    """Each has ended before its table was removed."""
    life.edit(replace(life.program, migrated=life.program.migrated & life.model.program.parts))


REMEDIES = {
    "run the app once without the migration": leave_out_migrations,
    "run the newer code": undo_deploy,
    "leave out backfill=True": give_up_backfill,
    "declare it with erasable=True": make_erasable,
    "add erasable=True to this code": stay_erasable,
    "replay the letters, or drop them": drop_letters,
    "replay or drop them first": drop_letters,
    "start one: it has to finish": start_live_version,
}
"""Advice in words, by a phrase of the hint."""


@command("app reset")
def reset(life, words):
    life.stop()
    life.program = replace(life.program, version=life.model.program.version)
    app, has_code = life.load(), words[0].endswith((".py", "APP"))
    topology = app.topology() if has_code else None
    plan = plan_reset(survey_reset(life.simulation.admin, app.topology().app, topology))
    notes = "\n".join(connector_notes(plan, life.cluster.topics))
    is_warned = any(missing_input(life.simulation.admin, ["orders"], topology))
    life.finish(commands.reset(app, has_code=has_code))
    doubled = re.findall(r"until flowlog sink resync APP (\S+)", notes)
    if "run flowlog sink resync APP NAME for each" in notes:
        doubled = [sink for sink in life.program.having(STREAM_SINKS) if sink != "journal"]
    life.model.deploy(life.program)
    life.model.reread_streams()
    life.model.may_call |= life.model.numbers
    life.model.previous = None
    life.model.reset_count += 1
    of_tables = [x.name for x in app.topology().connectors if x.kind == "sink" and x.is_table]
    life.doubled = doubled + ([] if plan.cleared else of_tables)  # Their old rows must go.
    for sink in life.doubled:
        enter(life, f"flowlog sink resync shop.py {sink}")
    life.doubled = []
    life.model.recompute([*FOLDS, *doubled], may_lack=is_warned)


def _run_version(life, wrapper, words, **options):
    """Run a rebuild, a promote or a rollback."""
    simulation, app = life.simulation, life.load()
    run = wrapper(simulation, app, **_accepted(words), **options)

    def unless_done(admin):
        versions = life.versions()
        if versions.live != life.program.version or versions.replaced:
            run(admin)

    try:
        life.finish(unless_done, steps=20, after_kill=lambda: simulation.stop_workers(app))
    except NotSettledError:
        if not simulation.exits:
            raise
        raise simulation.exits.pop() from None  # The command line ends with its worker's error.
    finally:
        if life.versions().live == life.program.version:
            simulation.start_workers(1)
        else:
            simulation.remove_version(app)
    if "--accept-pending" in words:
        life.model.accept_pending()


def _accepted(words):
    flags = [word for word in words if word.startswith("--accept-")]
    return {flag.replace("--accept", "accepts").replace("-", "_"): True for flag in flags}


@command("app rebuild")
def rebuild(life, words):
    tables = [name for flag, name in pairwise(words) if flag == "--table"]
    _run_version(life, commands.rebuild, words, tables=tables, holds="--hold" in words)
    if not tables:
        life.model.may_call |= life.model.numbers
        if "--accept-missing-input" in words:
            life.model.accept_missing_state()
    life.built = life.model.recomputed(life.program, tables), "--accept-missing-input" in words
    if "--hold" not in words:
        _note_switch(life)


@command("app promote")
def promote(life, words):
    _run_version(life, commands.promote, words)
    life.model.may_call |= life.model.numbers
    _note_switch(life)


def _note_switch(life):
    tables, may_lack = life.built
    life.model.switch(life.program, tables, may_lack=may_lack)


@command("app rollback")
def rollback(life, words):
    _run_version(life, commands.rollback, words)
    life.model.may_call |= life.model.numbers
    life.model.roll_back(may_lack="--accept-missing-input" in words)


@command("app repartition")
def repartition(life, words):
    life.stop()
    life.finish(commands.repartition(life.load(), int(words[1])), steps=40)


@command("app forget")
def forget(life, words):
    life.finish(commands.forget(life.load(), words[2]), steps=4)
    life.model.forget(words[2])
    for letter in AppLetters(life.simulation.admin, "shop", None).read():
        if letter.note == ERASED or (letter.key == words[2].encode() and letter.value):
            raise BrokenRuleError(2, "a letter has a forgotten record", letter.id)


@command("sink resync")
def resync(life, words):
    options = {"is_emptied": "--emptied" in words, **_accepted(words)}
    life.finish(commands.resync_sink(life.load(), words[1], **options), steps=5)
    life.model.resync(words[1], accepts_gap="--accept-gap" in words)


@command("dlq replay")
def replay(life, words):
    letters = {one.identity: place for one, place in life.letters()}

    def run(admin):
        store = AppLetters(admin, "shop", None)
        chosen = [one for one in store.read() if one.identity in letters and not one.is_settled]
        return store.replay(chosen, 10)

    outcomes = life.finish(run, steps=3)
    life.model.replay(letters.values())
    for one in outcomes:
        if one.state != "replayed":
            life.tell(f"the letter {letters[one.identity]} is {one.state}: {one.note}")


@command("dlq drop")
def drop(life, words):
    letters = life.letters()
    chosen = [one for one, _ in letters]
    life.finish(lambda admin: AppLetters(admin, "shop", None).ask(chosen, "dropped"), steps=3)
    life.model.drop([place for _, place in letters])


@command("topics delete")
def delete_topics(life, words):
    for topic in words:
        life.simulation.admin.delete_topic(topic)

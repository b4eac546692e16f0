from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from itertools import product
from operator import attrgetter, itemgetter
from typing import Any

import msgspec
import pytest

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.offset_checks import counted_again
from flowlog.streams.control.checks.start_checks import resumed_topics
from flowlog.streams.control.planning.change_plan import doubts, problems
from flowlog.streams.control.planning.rebuild_plan import check_same_timing
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.identity.definition import define
from flowlog.streams.topology.topology import Topology


def ids_of(topology: Topology) -> dict[str, str]:
    topics = (*topology.external_topics, *topology.internal_topics)
    return {topic.name: "first" for topic in topics}


def after_running(app: fl.App | Topology) -> Inventory:
    """What a worker of the app leaves on the cluster."""
    topology = app.topology() if isinstance(app, fl.App) else app
    ids = ids_of(topology)
    definition = define(topology, ids)
    positions = {
        (topic, 0): TaskPosition(
            sent={written.topic.name: 0 for written in one.writes},
            stores=tuple(n.name for n in one.stores),
            definition=definition.id,
        )
        for one in topology.sub_topologies
        for topic in one.topics
    }
    counts = dict.fromkeys(ids, 1)
    return Inventory("app", positions, counts, (), (), topic_ids=ids, definitions=(definition,))


def counting(*tables: str) -> Topology:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    for table in tables:
        lines.count(name=table)
    return app.topology()


def found(topology: Topology, known: set[str], topics: Mapping[str, int]) -> list[FlowlogError]:
    """What is wrong where commits name these tables and the cluster has these topics."""
    committed = {("lines", 0): TaskPosition(stores=tuple(known))} if known else {}
    return list(problems(topology, Inventory("app", committed, topics, (), ())))


def test_a_new_table_beside_a_left_changelog_is_refused() -> None:
    [error] = found(counting("new"), {"old"}, {"app-old-changelog": 1})
    assert error.code == "STORE_RENAMED"
    assert "table new is new and the state of table old" in str(error)
    assert error.try_command == "flowlog topics delete app-old-changelog"


def test_a_step_with_state_that_was_renamed_is_refused() -> None:
    app = fl.App("app")

    @app.stream(app.topic("lines", value=str))
    def new(line: str, seen: fl.State[int]) -> None: ...

    [error] = found(app.topology(), {"old"}, {"app-old-changelog": 1})
    assert "the state of table old" in str(error)


def test_a_deleted_changelog_is_refused() -> None:
    [error] = found(counting("a", "b"), {"a", "b"}, {"lines": 1, "app-b-changelog": 1})
    assert (error.code, error.try_command) == ("TOPIC_DELETED", "flowlog app reset app")
    assert "the state of table a" in str(error)


def test_a_source_that_has_grown_is_refused() -> None:
    [error] = found(counting("a"), {"a"}, {"lines": 4, "app-a-changelog": 2})
    assert (error.code, error.try_command) == (
        "PARTITIONS_CHANGED",
        "flowlog app repartition APP 4",
    )


@pytest.mark.parametrize(
    ("tables", "known", "topics"),
    [
        pytest.param(["a"], set(), {"app-b-changelog": 1}, id="of another app: app-b"),
        pytest.param(["a"], {"b"}, {}, id="given up"),
        pytest.param(["a"], {"a", "b"}, {"app-a-changelog": 1, "app-b-changelog": 1}, id="removed"),
        pytest.param(["a", "b"], {"a"}, {"app-a-changelog": 1}, id="added"),
    ],
)
def test_other_changes_are_none_of_its_business(
    tables: list[str], known: set[str], topics: dict[str, int]
) -> None:
    assert found(counting(*tables), known, topics) == []


def counting_names(*, has_table: bool = True) -> Topology:
    """Lines get a new key, then the name of that key, and are counted by the length of the name."""
    app = fl.App("app")

    @app.join(
        app.topic("lines", value=str).by(str.upper, name="upper"), app.table("names", value=str)
    )
    def name(line: str, name: str) -> str:
        return name

    if has_table:
        name.by(len, name="by-length").count(name="lengths")
    return app.topology()


LINES = Partition("lines", 0)
FILLED = {"app-lengths-changelog"}


@pytest.mark.parametrize("topic", ["lines", "app-upper-repartition"])
def test_records_are_not_sent_again_to_a_table_behind_a_new_key(topic: str) -> None:
    """The task that reads them has no state that would tell what it has read."""
    part = Partition(topic, 0)
    [error] = counted_again(counting_names(), {part: 3}, {part: 5}, FILLED)
    assert error.code == "OFFSETS_MOVED"
    assert error.try_command.startswith("flowlog groups reset app -t ")
    assert f"offsets of {topic} are gone or were set" in str(error)
    assert "from offset 3 on" in str(error)
    assert "table lengths" in str(error)


@pytest.mark.parametrize(
    ("topology", "offsets", "filled"),
    [
        pytest.param(counting_names(), {}, FILLED, id="all are the app's own"),
        pytest.param(counting_names(), {LINES: 3}, set(), id="the table is empty"),
        pytest.param(counting_names(), {LINES: 5}, FILLED, id="nothing is left to be read"),
        pytest.param(counting_names(has_table=False), {LINES: 3}, set(), id="no table"),
        pytest.param(counting("a"), {LINES: 3}, {"app-a-changelog"}, id="the table itself tells"),
    ],
)
def test_offsets_that_others_set_are_taken_where_nothing_counts_twice(
    topology: Topology, offsets: dict[Partition, int], filled: set[str]
) -> None:
    assert list(counted_again(topology, offsets, {LINES: 5}, filled)) == []


class Old(msgspec.Struct):
    n: int = 0


class New(msgspec.Struct):
    n: int = 0
    more: int = 0


def folding(state: Any = int, key: Any = str, window: Any = None) -> Topology:
    app = fl.App("app")

    def fold(state: Any, line: str) -> Any:
        return state

    fold.__annotations__ |= {"state": state, "return": state}
    app.table(app.topic("lines", key=key, value=str), name="a", window=window)(fold)
    return app.topology()


def refused(before: Topology, now: Topology, *, has_definition: bool = True) -> list[str]:
    """What is said when a version of the app follows another."""
    inventory = after_running(before)
    if not has_definition:
        positions = {k: TaskPosition(stores=v.stores) for k, v in inventory.positions.items()}
        inventory = replace(inventory, positions=positions)
    return [f"{error.code} {error}" for error in problems(now, inventory)]


MINUTES = fl.tumbling("1m")


@pytest.mark.parametrize(
    ("before", "now", "change"),
    [
        ({"window": MINUTES}, {"window": fl.tumbling("5m")}, "from tumbling(1m) to tumbling(5m)"),
        ({}, {"window": MINUTES}, "windows changed from none to tumbling(1m)"),
        ({"window": MINUTES}, {}, "windows changed from tumbling(1m) to none"),
        ({"state": int}, {"state": str}, "values changed from json to str"),
        ({"key": int}, {"key": float}, "keys changed from int to float"),
    ],
)
def test_state_that_would_be_read_as_something_else_is_refused(
    before: dict[str, Any], now: dict[str, Any], change: str
) -> None:
    [error] = refused(folding(**before), folding(**now))
    assert error.startswith("STATE_TYPE_CHANGED table a: its ")
    assert change in error
    assert (
        refused(folding(**before), folding(**now), has_definition=False) == []
    )  # by an older flowlog


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ({"window": MINUTES}, {"window": fl.tumbling("60s", grace="1m", retention="9d")}),
        ({"state": Old}, {"state": New}),
        ({"state": int}, {"state": float}),
        ({"key": int}, {"key": str}),
        ({"key": bytes}, {"key": int}),  # the keys themselves are looked at; see `TaskSet`
    ],
)
def test_state_that_can_still_be_read_is_kept(before: dict[str, Any], now: dict[str, Any]) -> None:
    assert refused(folding(**before), folding(**now)) == []


class Renamed(msgspec.Struct):
    total: int = 0


@pytest.mark.parametrize(("before", "now"), [(Old, Renamed), (dict[str, Old], dict[str, Renamed])])
def test_a_renamed_field_is_not_reset_to_its_default(before: Any, now: Any) -> None:
    [error] = refused(folding(state=before), folding(state=now))
    assert error.startswith("STATE_TYPE_CHANGED table a: its field n was replaced by total")


def test_a_map_keeps_its_name_and_the_types_of_its_keys_and_values() -> None:
    def with_map(name: str = "seen", key: Any = str, value: Any = Old) -> fl.App:
        app, names = fl.App("app"), {"fl": fl, "K": key, "V": value}
        exec(f"def step(line: str, {name}: fl.StateMap[K, V]) -> None: ...", names)
        app.stream("lines")(names["step"])
        return app

    before = after_running(with_map())
    for changed, codes in [
        (with_map(), []),
        (with_map(name="other"), ["STORE_RENAMED"]),
        (with_map(key=int), ["STEP_CHANGED"]),
        (with_map(value=Renamed), ["STATE_TYPE_CHANGED"]),
    ]:
        assert [error.code for error in problems(changed.topology(), before)] == codes


def test_a_field_may_be_removed() -> None:
    assert refused(folding(state=New), folding(state=Old)) == []


@pytest.mark.parametrize("regroups", [False, True])
def test_a_column_may_be_added_unless_old_rows_are_subtracted_from_it(regroups: bool) -> None:
    def summing(*fields: str) -> Topology:
        app = fl.App("app")
        source = (app.table if regroups else app.topic)("lines", value=New)
        columns = {field: fl.sum(field) for field in fields}
        app.table(source, by=lambda row: row.n, name="a", agg=fl.agg(**columns))
        return app.topology()

    assert len(refused(summing("n"), summing("n", "more"))) == regroups
    assert len(refused(summing("n"), summing("more"))) == 1


def add(left: int, right: int) -> int:
    return left + right


@pytest.mark.parametrize(
    ("step", "codes"),
    [
        (lambda app, a, b: a.by(str, name="g").count(name="new"), {"TABLE_ADDED"}),
        (lambda app, a, b: a.filter(bool, name="new"), {"TABLE_ADDED"}),
        (lambda app, a, b: app.join(a, b)(add), {"TABLE_ADDED"}),
        (lambda app, a, b: app.join(a, b, fk=str)(add), {"TABLE_ADDED"}),
        (lambda app, a, b: app.join(app.topics["s"], b, history="1d")(add), {"TABLE_ADDED"}),
        (lambda app, a, b: app.join(app.topics["s"], b)(add), set()),
        (lambda app, a, b: app.topics["s"].count(name="new"), set()),
    ],
    ids=["group_by", "filter", "join", "foreign key", "history", "lookup", "count of a stream"],
)
def test_a_new_table_that_would_lack_old_rows_is_refused(step: Any, codes: set[str]) -> None:
    app = fl.App("app")
    app.topic("s", value=int)
    a, b = app.table("a", value=int), app.table("b", value=int)
    a.filter(bool, name="kept")
    step(app, a, b)
    errors = found(app.topology(), {"a", "b", "kept"}, {"app-kept-changelog": 1})
    assert {error.code for error in errors} == codes
    assert found(app.topology(), set(), {}) == []


def wired(
    *,
    grace: int = 5,
    within: int = 1,
    emit: Any = "close",
    how: Any = "inner",
    sides: str = "lr",
    repartitions: bool = False,
) -> Topology:
    app = fl.App("app")
    left, right = (app.topic(side, value=int) for side in sides)
    sums = app.join(left, right, within=within)(add)
    sums.count(name="closed", window=fl.tumbling(100, grace=grace), emit=emit)
    lines = app.topic("lines", value=int)
    (lines.repartition(name="again") if repartitions else lines).count(name="counts")

    @app.join(app.table("a", value=int), app.table("b", value=int), how=how)
    def both(one: int, other: int | None) -> int:
        return one

    return app.topology()


@pytest.mark.parametrize(
    ("change", "step"),
    [
        ({"grace": 9}, "closed"),
        ({"grace": 1}, "closed"),
        ({"within": 9}, "closed"),
        ({"emit": "update"}, "closed"),
        ({"sides": "rl"}, "add"),
        ({"how": "left"}, "both"),
        ({"repartitions": True}, "counts"),
    ],
)
def test_a_change_that_the_state_cannot_follow_is_refused(
    change: dict[str, Any], step: str
) -> None:
    inventory = after_running(wired())
    assert list(problems(wired(), inventory)) == []
    errors = problems(wired(**change), inventory)
    assert {(error.code, str(error).split()[0]) for error in errors} == {("STEP_CHANGED", step)}
    with pytest.raises(FlowlogError, match="twice or never") if step == "closed" else nullcontext():
        check_same_timing(wired(**change), inventory.definition)


@pytest.mark.parametrize(
    ("change", "in_place", "rebuilds"),
    [
        ({}, True, True),
        ({"size": 5}, False, False),
        ({"within": 5}, False, False),
        ({"fk": "more"}, False, True),
    ],
)
def test_which_changes_a_restart_and_a_rebuild_accept(
    change: dict[str, Any], in_place: bool, rebuilds: bool
) -> None:
    def version(size: int = 9, within: int = 9, fk: str = "n") -> Topology:
        def first(one: Any, other: Any) -> int:
            return 1

        app = fl.App("app")
        left, right = app.topic("left", value=int), app.topic("right", value=int)
        left.count(name="closed", window=fl.tumbling(size), emit="close")
        app.join(left, right, within=within, how="left", name="pairs")(first)
        app.join(app.table("a", value=New), app.table("b", key=int, value=int), fk=fk)(first)
        return app.topology()

    inventory = after_running(version())
    assert any(problems(version(**change), inventory)) != in_place
    with nullcontext() if rebuilds else pytest.raises(FlowlogError, match="twice or never"):
        check_same_timing(version(**change), inventory.definition)


def test_nothing_is_derived_from_a_topic_that_was_read_as_a_stream() -> None:
    app = fl.App("app")
    app.table("lines", value=int).filter(bool, name="new")
    [error] = problems(app.topology(), Inventory("app", {("lines", 0): TaskPosition()}, {}, (), ()))
    assert error.code == "TABLE_ADDED"


@pytest.mark.parametrize("was_removed", [False, True])
def test_a_table_behind_by_that_was_removed_for_a_while_is_reported(was_removed: bool) -> None:
    app, topic = fl.App("app"), "app-by-length-repartition"
    app.topic("lines", value=str).by(len, name="by-length").count(name="counts")
    writer = TaskPosition(sent={} if was_removed else {topic: 5})
    inventory = Inventory("app", {("lines", 0): writer, (topic, 0): TaskPosition()}, {}, (), ())
    assert list(resumed_topics(app.topology(), inventory)) == [topic] * was_removed


@pytest.mark.parametrize(
    ("key_of", "is_doubted"),
    [(lambda name: name[:1], False), (lambda row: row[:2], True), (lambda row: row.upper(), True)],
)
def test_a_changed_function_that_regroups_a_table_is_reported(
    key_of: Any, is_doubted: bool
) -> None:
    def regrouping(key_of: Any) -> Topology:
        app = fl.App("app")
        app.table("rows", value=str).group_by(key_of, name="by", key=str).count(name="counts")
        return app.topology()

    inventory = after_running(regrouping(lambda row: row[:1]))
    assert [one.code for one in problems(regrouping(key_of), inventory)] == [
        "STEP_CHANGED"
    ] * is_doubted

    stores = inventory.definitions[0].stores  # As an earlier release has stored it.
    stores["counts"] = msgspec.structs.replace(stores["counts"], row_functions={})
    assert not problems(regrouping(key_of), replace(inventory))
    assert any(doubts(regrouping(key_of), replace(inventory))) == is_doubted


@pytest.mark.parametrize("getter", [attrgetter, itemgetter])
def test_a_changed_field_that_regroups_a_table_is_refused(getter: Any) -> None:
    def regrouping(field: str) -> Topology:
        app = fl.App("app")
        app.table("rows", value=dict).group_by(getter(field), name="by", key=str).count(name="n")
        return app.topology()

    inventory = after_running(regrouping("city"))
    assert not problems(regrouping("city"), inventory)
    [error] = problems(regrouping("country"), inventory)
    assert "another key field" in str(error)

    del inventory.definitions[0].stores["n"].row_functions["key field"]  # As it was stored before.
    assert not problems(regrouping("city"), replace(inventory))


def shop(change: str = "") -> fl.App:
    app = fl.App("app")
    payments: Any = (app.table if change == "table" else app.topic)("payments", value=str)
    key_of = (lambda text: text[:2]) if change == "key" else (lambda text: text[:1])
    counts = payments.by(key_of, name="by", key=str).count(name="counts")
    counts.filter((lambda n: n > 2) if change == "filter" else (lambda n: n > 1), name="many")
    if change == "to":
        counts.to("out")
    if change in ("inner", "left"):

        @app.join(app.topic("orders", value=str), payments, within="1h", how=change)
        def paid(order: str, payment: str | None) -> None: ...

    return app


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("", ""),
        ("key", "counts has changed"),
        ("to", "counts has a new output"),
        ("filter", "many has changed"),
        ("inner", "paid is new"),
        ("left", "JOIN_ADDED"),
        ("table", "TABLE_ADDED STEP_CHANGED"),
    ],
)
def test_a_change_that_differs_from_a_fresh_start_is_reported(change: str, expected: str) -> None:
    topology, inventory = shop(change).topology(), after_running(shop())
    reports = [error.code for error in problems(topology, inventory)] or [
        *doubts(topology, inventory)
    ]
    assert " ".join(reports).startswith(expected)
    assert len(reports) == bool(expected) + (change == "table")


@pytest.mark.parametrize(
    ("change", "codes", "is_doubted"),
    [("", [], False), ("filter", [], True), ("inner", ["DEFINITION_LOST"], True)],
)
def test_without_its_definition_log_an_app_may_change_only_its_functions(change, codes, is_doubted):
    topology, inventory = shop(change).topology(), replace(after_running(shop()), definitions=())
    assert [error.code for error in problems(topology, inventory)] == codes
    assert (
        "lacks the app's last definition" in " ".join(doubts(topology, inventory))
    ) == is_doubted


@pytest.mark.parametrize(
    ("is_logged", "code"), [(True, "TOPIC_DELETED"), (False, "DEFINITION_LOST")]
)
def test_a_changelog_that_was_created_anew_is_refused(is_logged, code):
    inventory = after_running(counting("a"))
    inventory = replace(
        inventory,
        topic_ids={**inventory.topic_ids, "app-a-changelog": "second"},
        definitions=inventory.definitions if is_logged else (),
    )
    assert [error.code for error in problems(counting("a"), inventory)] == [code]


@pytest.mark.parametrize(("lost_number", "codes"), [(-1, []), (1, ["DEFINITION_LOST"])])
def test_a_lost_definition_matters_only_in_the_last_commit_of_a_table(lost_number, codes):
    inventory = after_running(counting("a"))
    lost = TaskPosition(stores=("a",), definition="lost.id", commit_number=lost_number)
    inventory = replace(inventory, positions={**inventory.positions, ("lines", 1): lost})
    assert [error.code for error in problems(counting("a"), inventory)] == codes


def test_a_definition_that_no_commit_names_is_not_compared():
    inventory = after_running(folding(state=int))
    never_committed = after_running(folding(state=str)).definitions
    inventory = replace(inventory, definitions=inventory.definitions + never_committed)
    assert list(problems(folding(state=int), inventory)) == []


@pytest.mark.parametrize(
    ("changelog_id", "codes"), [("first", ["STATE_TYPE_CHANGED"]), ("new", [])]
)
def test_after_its_offsets_expired_an_app_is_compared_with_its_last_definition(changelog_id, codes):
    ids = {"app-a-changelog": changelog_id}
    inventory = replace(after_running(folding(state=int)), positions={}, topic_ids=ids)
    assert [error.code for error in problems(folding(state=str), inventory)] == codes


def test_an_app_without_internal_topics_has_no_definition_to_log():
    app = fl.App("app")
    app.topic("lines", value=str).to("out")
    assert define(app.topology(), {"lines": "id"}).id == ""


@pytest.mark.parametrize("change", ["", "key"])
def test_functions_with_source_are_compared_also_if_they_ran_on_another_python(change):
    inventory = after_running(shop())
    stores = {
        name: msgspec.structs.replace(store, code="9:1234abcd", other_codes=())
        for name, store in inventory.definition.stores.items()
    }
    earlier = msgspec.structs.replace(inventory.definitions[0], stores=stores)
    warnings = doubts(shop(change).topology(), replace(inventory, definitions=(earlier,)))
    assert [warning.partition(":")[0] for warning in warnings] == ["counts has changed"] * bool(
        change
    )


@pytest.mark.parametrize("change", ["", "key"])
def test_bytecode_that_ran_on_another_python_is_reported_as_not_compared(change: str) -> None:
    inventory = after_running(shop())
    stores = {
        name: msgspec.structs.replace(store, code="9:1234abcd", other_codes=(), used_code={})
        for name, store in inventory.definition.stores.items()
    }
    # The checksum of a step without functions differs only in the version.
    same = inventory.definition.stores["many"].code.partition(":")[2]
    stores["many"] = msgspec.structs.replace(stores["many"], code=f"9:{same}")
    earlier = msgspec.structs.replace(inventory.definitions[0], stores=stores)
    topology, inventory = shop(change).topology(), replace(inventory, definitions=(earlier,))

    assert not problems(topology, inventory)
    [warning] = doubts(topology, inventory)
    assert "unknown whether counts has changed: its functions ran on Python 3.9" in warning
    assert "ignore this if you have not changed them" in warning
    assert "version=2" in warning


@dataclass
class Reading:
    at: int
    sent: int


def readings(ts, value=Reading, ts_unit=None):
    app = fl.App("app")
    topic = app.topic("readings", value=value, ts=ts, ts_unit=ts_unit)
    topic.by(lambda _: "all", key=str, name="all").count(name="hours", window=fl.tumbling("1h"))
    topic.count(name="total")
    return app.topology()


TIMES = None, "at", "sent", lambda one: one["at"], lambda one: one["at"] + 1


@pytest.mark.parametrize("value", [Reading, dict])
@pytest.mark.parametrize(("before", "now"), list(product(TIMES, repeat=2)))
def test_a_change_of_event_time_is_a_warning_that_advises_a_reset(before, now, value):
    inventory, topology = after_running(readings(before, value)), readings(now, value)
    assert not problems(topology, inventory)
    if before is now:
        assert not doubts(topology, inventory)
        return
    [warning] = doubts(topology, inventory)
    assert warning.startswith("the ts= of readings has changed: hours has")
    assert warning.endswith("Try: flowlog app reset app")


@pytest.mark.parametrize(("ts", "value"), [("at", Reading), ("at", dict), (TIMES[3], dict)])
@pytest.mark.parametrize(("before", "now"), list(product((None, "ms", "s", "ns"), repeat=2)))
def test_a_change_of_the_unit_is_a_change_of_event_time(before, now, ts, value):
    inventory = after_running(readings(ts, value, before))
    warnings = doubts(readings(ts, value, now), inventory)
    has_changed = (before or "ms") != (now or "ms")
    assert ["the ts= of readings has changed" in one for one in warnings] == [True] * has_changed


def test_a_definition_of_an_earlier_release_says_nothing_about_event_time():
    inventory = after_running(readings("at"))
    [definition] = inventory.definitions
    stores = {
        x: msgspec.structs.replace(store, times={}, used_code={})
        for x, store in definition.stores.items()
    }
    earlier = msgspec.structs.replace(definition, stores=stores)
    assert not doubts(readings("sent"), replace(inventory, definitions=(earlier,)))


def keyed_source(source):
    app = fl.App("app")
    topic = app.source("readings", source)
    topic.count(name="total")
    topic.by(lambda _: "all", key=str, name="all").count(name="regrouped")
    return app.topology()


def files_keyed_by(key):
    return fl.io.files("*.csv", value=dict, key=key)


def webhook_keyed_by(key):
    return fl.io.webhook("/hook", value=dict, key=key)


KEY_FUNCTIONS = (
    None,
    lambda one: one["shop"],
    lambda one: one["shop"].lower(),
    itemgetter("till"),
    itemgetter("town"),
)


@pytest.mark.parametrize(
    ("source", "keys"),
    [(files_keyed_by, ("shop", "item", *KEY_FUNCTIONS)), (webhook_keyed_by, KEY_FUNCTIONS)],
)
def test_a_change_of_a_sources_key_is_a_warning_for_the_tables_with_that_key(source, keys):
    for before, now in product(keys, repeat=2):
        inventory, topology = after_running(keyed_source(source(before))), keyed_source(source(now))
        assert not problems(topology, inventory)
        found = [one.partition(" have ")[0] for one in doubts(topology, inventory)]
        warning = "the key= of source readings has changed: its topic and total"
        assert found == ([] if before is now else [warning])

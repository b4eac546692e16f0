"""`@table.migrate`, backfills from tables, and the types that a definition guards."""

from dataclasses import dataclass, make_dataclass, replace

import pytest
from msgspec import structs

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.state_changes import unreadable_history
from flowlog.streams.control.commands.reset import FROM_START, plan_reset, survey_reset
from flowlog.streams.control.planning.change_plan import doubts
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.due_scans import due_migrations
from flowlog.streams.stored.positions import RowCursor
from flowlog.streams.topology.identity.definition import StoreDefinition, compare, define
from tests.streams.spending import Cents, Euros, Mills, amount, spending, to_cents, to_mills

ORDERS = {"k" * 200 + str(n): n for n in range(1, 9)}  # A cursor has only the start of such keys.
CENTS = {key: Cents(100 * n) for key, n in ORDERS.items()}


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 3)


def order(t):
    for key, euros in ORDERS.items():
        t.send("orders", euros, key=key)


def rows(t, table):
    return dict(t.table(table).items())


def refusal(call, *arguments):
    with pytest.raises(FlowlogError) as caught:
        call(*arguments)
    return caught.value


def warnings(t, app):
    return list(doubts(app.topology(), take_inventory(t._worker.admin, "shop", app.topology())))


def state(**fields):
    return make_dataclass("State", [(name, kind, kind()) for name, kind in fields.items()])


@pytest.mark.parametrize("has_step_between", [False, True])
def test_migrations_chain_and_run_once(has_step_between):
    with spending(Euros, ttl="1d")[0].test() as t:
        order(t)
        if has_step_between:
            t.deploy(spending(Cents, to_cents, ttl="1d")[0])
        for migrations in (to_mills, to_cents), (to_mills,), ():
            app, spent = spending(Mills, *migrations, ttl="1d")
            assert warnings(t, app) == []
            t.deploy(app)
            t.restart(wipe_state=True)
            assert rows(t, spent) == {key: Mills(1_000 * n) for key, n in ORDERS.items()}


def test_old_code_is_refused_although_it_could_decode_the_rows():
    wider = state(euros=int, tax=int)

    def add_tax(old: Euros) -> wider:
        return wider(old.euros, 1)

    with spending(Euros)[0].test() as t:
        order(t)
        t.deploy(spending(wider, add_tax)[0])
        t.deploy(spending(wider)[0])
        assert "migrated from" in str(refusal(t.deploy, spending(Euros)[0]))

        def back(old: wider) -> Euros:
            return Euros(old.euros + old.tax)

        app, spent = spending(Euros, back)
        t.deploy(app)
        t.restart()
        assert rows(t, spent) == {key: Euros(n + 1) for key, n in ORDERS.items()}


@pytest.mark.parametrize("fault", [lambda old: 1 / 0, lambda old: None, lambda old: old])
def test_a_failed_migration_goes_on_when_it_is_corrected(fault):
    def faulty(old: Euros) -> Cents:
        return fault(old) if old.euros == 8 else to_cents(old)

    with spending(Euros)[0].test() as t:
        order(t)
        app, spent = spending(Cents, faulty)
        assert refusal(t.deploy, app).code == "MIGRATION_FAILED"
        assert "migrated" in str(refusal(t.table(spent).get, max(ORDERS)))
        for other in spending(Cents), spending(Mills, to_cents, to_mills):
            assert refusal(t.deploy, other[0]).code == "CANNOT_MIGRATE"
        app, spent = spending(Cents, to_cents)
        t.deploy(app)
        assert rows(t, spent) == CENTS


def test_the_old_class_of_a_failed_migration_may_be_corrected():
    def faulty(old: Euros) -> Cents:
        return Cents(100 * old.euros // (old.euros < 8))

    def corrected(old: state(euros=float)) -> Cents:
        return Cents(round(100 * old.euros))

    with spending(Euros)[0].test() as t:
        order(t)
        refusal(t.deploy, spending(Cents, faulty)[0])
        app, spent = spending(Cents, corrected)
        t.deploy(app)
        assert rows(t, spent) == CENTS


def test_migrations_that_do_not_fit_are_refused():
    def same(old: state(cents=int)) -> Cents:
        return Cents(old.cents)

    assert refusal(spending(Cents, same)[0].topology).code == "CANNOT_MIGRATE"
    assert refusal(spending(Mills, to_cents)[0].topology).code == "TYPE_MISMATCH"
    assert "both types" in str(refusal(spending, Cents, lambda old: old))
    with spending(Euros)[0].test() as t:
        order(t)
        assert "(euros: int)" in str(refusal(t.deploy, spending(Mills, to_mills)[0]))
        assert "@spent.migrate" in refusal(t.deploy, spending(Cents)[0]).hint


def test_a_scan_resumes_exactly_from_each_cursor():
    store, cursor, seen = MemoryStore(), RowCursor(), []
    keys = sorted(b"k" * n + tail for n in (0, 95, 96, 97, 300) for tail in (b"", b"a", b"z"))
    store.write([(key, b"") for key in keys], StorePosition())
    for _ in keys:
        scan = scans.RowScan(store, cursor)
        seen += [key for key, _ in scan.batch(lambda: False)]
        cursor = scan.cursor
    assert seen == keys


def test_the_state_of_a_step_is_migrated():
    def build(kind):
        app = fl.App("shop")

        @app.stream(app.topic("orders", key=str, value=int), to="out")
        def total(n: int, kept: fl.State[kind]) -> int:
            kept.value = kind(amount(kept.value or kind()) + n)
            return amount(kept.value)

        return app, total

    with build(Euros)[0].test() as t:
        t.send("orders", 2, key="a")
        app, total = build(Cents)
        total.migrate(to_cents)
        t.deploy(app)
        t.send("orders", 1, key="a")
        assert [one.value for one in t.read("out")] == [2, 201]


def sizes(table, name, **options):
    return table.group_by(lambda n: n > 400, name=name, key=bool).count(name=name, **options)


def test_derived_tables_follow_a_migration_also_while_they_are_backfilled():
    def build(*arguments):
        app, spent = spending(*arguments)
        large = spent.filter(lambda row: amount(row) > 2, name="large")
        amounts = large.map(amount, name="amounts")
        return app, large, amounts, sizes(amounts, "sizes")

    with build(Euros)[0].test() as t:
        order(t)
        app, large, amounts, old_group = build(Cents, to_cents)
        new_group = sizes(amounts, "later", backfill=True)
        t.deploy(app)
        assert rows(t, large) == CENTS
        assert rows(t, old_group) == rows(t, new_group) == {False: 4, True: 4}


def test_the_rows_of_windows_follow_a_migration():
    def build(*arguments):
        app, spent = spending(*arguments, window=fl.tumbling("1h"))
        return app, spent.to_table(name="rows")

    with build(Euros)[0].test() as t:
        order(t)
        app, table = build(Cents, to_cents)
        t.deploy(app)
        assert {key.key: row for key, row in rows(t, table).items()} == CENTS


def test_a_group_of_old_rows_is_refused_and_the_advice_works():
    def build(name, *arguments):
        app, spent = spending(*arguments)
        groups = spent.group_by(lambda row: amount(row) > 400, name=name, key=bool)
        return app, groups.count(name=name, backfill=True)

    with build("sizes", Euros)[0].test() as t:
        order(t)
        assert "new name=" in refusal(t.deploy, build("sizes", Cents, to_cents)[0]).hint
        app, counts = build("sizes-2", Cents, to_cents)
        t._worker.admin.delete_topic(refusal(t.deploy, app).try_command.split()[-1])
        t.deploy(app)
        assert rows(t, counts) == {False: 4, True: 4}


DERIVED = {
    "filter": lambda app, a, b, **x: a.filter(lambda row: row.euros > 3, name="new", **x),
    "map": lambda app, a, b, **x: a.map(amount, name="new", **x).filter(bool, name="next"),
    "group": lambda app, a, b, **x: b.group_by(len, name="by", key=int).count(name="new", **x),
    "join": lambda app, a, b, **x: app.join(a, b, how="outer", **x)(pair),
    "fk": lambda app, a, b, **x: app.join(a, b, fk=lambda row: str(row.euros % 2), **x)(pair),
}


def pair(row: Euros | None, name: str | None) -> str:
    return f"{row} {name}"


@pytest.mark.parametrize("kind", DERIVED)
def test_a_backfilled_derived_table_equals_one_that_was_always_there(kind):
    def build(derive=DERIVED[kind], **options):
        app, spent = spending(Euros)
        return app, derive(app, spent, app.table("names", key=str, value=str), **options)

    def run(first):
        with first.test() as t:
            order(t)
            for key in "0", "1", min(ORDERS):
                t.send("names", "name " + key[:2], key=key)
            app, table = build(backfill=True)
            assert warnings(t, app) == []
            t.deploy(app)
            filled = rows(t, table)
            t.restart()
            t.send("orders", 5, key=min(ORDERS))
            t.send("names", "other", key="1")
            return filled, rows(t, table)

    expected = run(build()[0])
    assert expected[0]
    assert run(build(lambda *_: None)[0]) == expected
    with build(lambda *_: None)[0].test() as t:
        order(t)
        assert "backfill=True" in refusal(t.deploy, build()[0]).hint


def test_a_backfilled_output_gets_the_existing_rows_once():
    with spending(Euros)[0].test() as t:
        order(t)
        app, spent = spending(Euros)
        spent.to("out", backfill=True).to("later")
        [warning] = warnings(t, app)
        assert "until they change: later. Hint: give it backfill=True" in warning
        t.deploy(app)
        t.restart()
        assert sorted((one.key, one.value.euros) for one in t.read("out")) == list(ORDERS.items())
        assert t.read("later") == []


def test_a_removed_field_comes_back_with_another_type_only_by_a_migration():
    retyped = state(euros=int, note=str)

    def add_note(old: Euros) -> retyped:
        return retyped(old.euros, "none")

    with spending(state(euros=int, note=int))[0].test() as t:
        order(t)
        t.deploy(spending(Euros)[0])
        t.restart()
        assert "note, which was removed" in str(refusal(t.deploy, spending(retyped)[0]))
        app, spent = spending(retyped, add_note)
        t.deploy(app)
        t.restart()
        assert rows(t, spent) == {key: retyped(n, "none") for key, n in ORDERS.items()}


def test_a_definition_of_02b56778_is_compared_by_what_it_has():
    def defined(*outputs, arguments=(Euros,)):
        app, spent = spending(*arguments)
        for topic in outputs:
            spent.to(topic)
        return define(app.topology(), {})

    store = defined("a").stores["spent"]
    old = structs.replace(
        defined("a"), stores={"spent": StoreDefinition(store.form, store.wiring, store.code)}
    )
    assert list(compare(old, defined("a"))) == []
    assert [one.kind for one in compare(old, defined("a", "b"))] == ["output"]
    new = defined("a", arguments=(Mills, to_cents, to_mills))
    assert due_migrations(old, new) == {"spent": store.type_id}


@dataclass
class Pay:
    cents: int


def bank(event, version=1):
    app = fl.App("shop", version=version)
    accounts = app.aggregate("accounts", state=Cents)

    @accounts.command
    def pay(account: Cents, command: Pay) -> event:
        return event(command.cents, 3)

    @accounts.event
    def paid(account: Cents, happened: event) -> Cents:
        cents, fee = vars(happened).values()
        return Cents(account.cents + cents - fee)

    return app, accounts


def test_a_renamed_field_of_an_event_is_refused_until_there_is_an_upcast():
    old, renamed, new = (
        make_dataclass(name, [("cents", int), (fee, int, 0)])
        for name, fee in (("Paid", "fee"), ("Paid", "charge"), ("Charged", "charge"))
    )
    app, accounts = bank(old)
    with app.test() as t:
        t.execute(accounts, "a", Pay(100))
        wrong = bank(renamed)[0]
        assert "Paid.fee was replaced by Paid.charge" in str(refusal(t.deploy, wrong))
        facts = survey_reset(t._worker.admin, "shop", wrong.topology(), FROM_START)
        assert refusal(plan_reset, replace(facts, members=())).code == "EVENT_TYPE_CHANGED"
        app, accounts = bank(new)

        @accounts.upcast
        def _(paid: old) -> new:
            return new(paid.cents, paid.fee)

        t.deploy(app)
        assert t.state(accounts, "a", version=1) == Cents(97)


def test_a_renamed_event_class_is_named_until_there_is_an_upcast(caplog):
    old, new = (make_dataclass(x, [("cents", int), ("fee", int)]) for x in ("Paid", "Charged"))
    app, accounts = bank(old)
    with app.test() as t:
        t.execute(accounts, "a", Pay(100))
        app, accounts = bank(new)
        for _ in "before", "after it has run":
            [finding] = survey_change(t._worker.admin, app.topology()).findings
            assert "no longer has the event class Paid" in finding.message
            caplog.clear()
            t.deploy(app)
            assert finding.message in caplog.text
            t.execute(accounts, "a", Pay(100))
        app, accounts = bank(new)

        @accounts.upcast
        def _(paid: old) -> new:
            return new(paid.cents, paid.fee)

        assert survey_change(t._worker.admin, app.topology()).findings == []
        t.deploy(app)
        assert t.state(accounts, "a", version=1) == Cents(97)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ([("cents", float), ("note", str, "")], None),
        ([("cents", int | None)], None),
        ([("cents", int), ("note", str)], "field [].note is new and has no default"),
        ([("price", int, 0)], "field [].cents was replaced by [].price"),
        ([("cents", str)], "field [].cents changed from int to text"),
    ],
)
def test_whether_history_can_be_read_with_a_new_input_type(fields, reason):
    def topology(kind):
        app = fl.App("shop")
        app.topic("orders", value=list[kind]).count(name="n")
        return app.topology()

    new = topology(make_dataclass("Order", fields))
    definitions = [define(topology(Pay), {}), define(new, {})]
    assert unreadable_history(new, definitions).get("orders") == reason


@pytest.mark.parametrize("fits", [True, False])
def test_a_narrower_type_is_accepted_if_all_rows_fit(fits):
    def version(field):
        app, kind = fl.App("shop", partitions=1), make_dataclass("Last", [("cents", field, 0)])

        @app.table(app.topic("orders", value=int))
        def last(state: kind, cents: int) -> kind:
            return kind(cents or None)

        return app, last

    with version(int | None)[0].test() as t:
        for number in range(20):
            t.send("orders", 1, key=f"a{number}")
        t.send("orders", int(fits), key="z")
        app, last = version(int)
        if fits:
            t.deploy(app)
            assert t.table(last)["z"].cents == 1
        else:
            assert refusal(t.deploy, app).code == "STATE_TYPE_CHANGED"

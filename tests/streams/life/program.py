"""The shop's program. It is written as text, so that a changed function has other code, as a user's has."""

import textwrap
from dataclasses import dataclass, field, replace

import flowlog as fl
from flowlog.streams.topology.graph.names import application_id
from tests.streams.life import records
from tests.streams.life.views import VIEWS, step_of

HEAD = """
app = fl.App("shop", version={version}, partitions=2, on_error={on_error}, accept_missing_input=["orders"])
orders = {orders}

@app.stream(orders)
def checked(order: Order) -> Order:
    {fail}
    return order
"""
STEPS = {
    "spent": """
        @app.table(checked{backfill})
        def spent(row: {form}, order: Order) -> {form}:
            {fail}
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "counted": """
        @app.table(orders{backfill})
        def counted(row: {form}, order: Order) -> {form}:
            {fail}
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "totals": """
        def shelf(order: Order) -> str:
            return shelf_of(order.number)

        @app.table(checked, by=shelf{backfill})
        def totals(row: {form}, order: Order) -> {form}:
            {fail}
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "minutes": """
        @app.table(checked, window=fl.tumbling("{minutes}m", grace="6h"){backfill})
        def minutes(row: {form}, order: Order) -> {form}:
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "merged": """
        archive = app.source("archive", outside.archive, history=True)

        @app.table(orders.merge(archive), window=fl.tumbling("{minutes}m"))
        def merged(row: {form}, order: Order) -> {form}:
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "visits": """
        @app.table(orders, window=fl.tumbling("{minutes}m", grace="6h"){backfill})
        def visits(row: {form}, order: Order) -> {form}:
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "queued": """
        in_order = orders.in_order(grace=f"{{TIMER_MS}}ms", name="in_order")

        @app.table(in_order{backfill})
        def queued(row: {form}, order: Order) -> {form}:
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "imported": """
        attic = app.source("attic", outside.archive, history=True)

        @app.table(orders.merge(attic), window=fl.tumbling("{minutes}m"))
        def imported(row: {form}, order: Order) -> {form}:
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
    "names": """
        names = app.table("names", key=str, value=str)
    """,
    "odd": """
        odd = spent.filter(lambda row: is_odd(marks_of(row)), name="odd"{backfill})
    """,
    "named": """
        @app.join(spent, names{backfill})
        def named(row: {spent_form}, name: str) -> Marks0:
            return Marks0(marks_of(row))
    """,
    "overall": """
        def everyone(row: {spent_form}) -> str:
            return "all"

        @app.table(spent, by=everyone{backfill})
        def overall(total: Marks0, row: {spent_form}) -> Marks0:
            return Marks0(total.marks0 + marks_of(row))

        @overall.undo
        def subtract(total: Marks0, row: {spent_form}) -> Marks0:
            return Marks0([one for one in total.marks0 if one not in marks_of(row)])
    """,
    **{name: step_of(name) for name in VIEWS},
    "pack": """
        @app.join(checked, names, how="left")
        def pack(order: Order, name: str | None) -> Order:
            return order
    """,
    "remind": """
        @app.stream(orders)
        def remind(order: Order, ctx: fl.Ctx, due: fl.State[{form}]) -> Marks0 | None:
            if due.value is None:
                ctx.timer("due", after=f"{{TIMER_MS}}ms")
            due.value = {form}([*marks_of(due.value or {form}()), mark(order.number, 0)])
            return None

        @remind.on_timer("due")
        def send_reminder(ctx: fl.Ctx, due: fl.State[{form}]) -> Marks0:
            marks, due.value = marks_of(due.value), None
            return Marks0(marks)
    """,
    "notify": """
        @app.stream(orders)
        async def notify(order: Order) -> Order:
            {fail}
            outside.calls.append(order.number)
            return order
    """,
    "accounts": """
        accounts = app.aggregate("accounts", state=Account{erasable})

        @accounts.command
        def pay(account: Account, command: Pay) -> Paid:
            return Paid(command.number)

        @accounts.command
        def receive(account: Account, command: Receive) -> Received:
            return Received(command.number)

        @accounts.event
        def paid(account: Account, event: Paid) -> Account:
            return Account([*account.paid, mark(event.number, 0)], account.received)

        @accounts.event
        def received(account: Account, event: Received) -> Account:
            return Account(account.paid, [*account.received, mark(event.number, 0)])
    """,
    "forward": """
        @app.stream(accounts.events)
        def forward(order: Paid | Received, ctx: fl.Ctx) -> None:
            if isinstance(order, Paid):
                {fail}
                ctx.execute(accounts, payee_of(order.number), Receive(order.number))
    """,
    "turnover": """
        @app.table(accounts.events{backfill})
        def turnover(row: {form}, order: Paid | Received) -> {form}:
            if not isinstance(order, Paid):
                return row
            {fail}
            return {form}([*marks_of(row), mark(order.number, {revision})])
    """,
}
MIGRATION = """
@{step}.migrate
def _(old: Marks{old}) -> Marks{new}:
    return Marks{new}(old.marks{old})
"""
RANKING = '{table}.top(2, by=lambda row: weight_of(row) % 7, name="best")\n'
INDEX = '{table}.index(lambda row: weight_of(row) % {modulus}, name="weight")\n'
WINDOWS = "minutes", "visits"
HISTORIES = "merged", "imported"
FOLDS = "spent", "counted", "totals", "turnover", "queued", *WINDOWS, *HISTORIES
DERIVED = "odd", "named", "overall"
TABLE_SINKS = {f"{table}-copy": table for table in ("spent", "totals", "minutes", "odd")}
STREAM_SINKS = {
    "ledger": "checked",
    "parcels": "pack",
    "reminders": "remind",
    "mails": "notify",
    "journal": "accounts.events",
}
SINKS = TABLE_SINKS | STREAM_SINKS
NEEDS = {
    **{sink: {step.partition(".")[0]} for sink, step in SINKS.items()},
    "odd": {"spent"},
    "named": {"spent", "names"},
    "overall": {"spent"},
    **{name: {"spent"} for name in VIEWS},
    "pack": {"names"},
    "forward": {"accounts"},
    "turnover": {"accounts"},
}
CHOICES = (*FOLDS, *DERIVED, *VIEWS, *SINKS, "forward", "source")
"""The parts that an app is drawn from. With "source", a connector writes the orders."""


def with_needs(parts):
    return frozenset(parts).union(*(with_needs(NEEDS.get(part, ())) for part in parts))


@dataclass(frozen=True)
class Program:
    """One state of the code.

    backfilled: the parts with `backfill=True`. broken: the steps that fail on some records.
    migrated: the steps with a migration from each earlier class of their state.
    revisions, forms: by step, how often its function, or the class of its state, has changed.
    """

    parts: frozenset
    version: int = 1
    skips: bool = False
    is_erasable: bool = False
    backfilled: frozenset = frozenset()
    broken: frozenset = frozenset()
    migrated: frozenset = frozenset()
    revisions: dict = field(default_factory=dict)
    forms: dict = field(default_factory=dict)
    minutes: int = 1

    @property
    def id(self):
        return application_id("shop", self.version)

    def having(self, names):
        """Those of these parts that it has, in their order."""
        return [name for name in names if name in self.parts or name == "checked"]

    def raised(self, counter, step):
        counts = getattr(self, counter)
        return replace(self, **{counter: {**counts, step: counts.get(step, 0) + 1}})

    def changes_from(self, old):
        changes = []
        for name, value in vars(self).items():
            if value == (before := getattr(old, name)):
                continue
            if isinstance(value, frozenset):
                signed = (f"{'+' if x in value else '-'}{x}" for x in sorted(value ^ before))
                changes.append(f"{name} {' '.join(signed)}")
            else:
                changes.append(f"{name} {value}")
        return "; ".join(changes) or "the same code"

    def text(self):
        pieces = [self._filled(HEAD, "checked")]
        pieces += [self._filled(STEPS[step], step) for step in self.having(STEPS)]
        for step in self.having(sorted(self.migrated)):
            pieces += [
                MIGRATION.format(step=step, old=n, new=n + 1) for n in range(self.forms[step])
            ]
        for sink in self.having(SINKS):
            line = f"{SINKS[sink]}.to(outside.targets[{sink!r}], name={sink!r}{{backfill}})\n"
            pieces.append(self._filled(line, sink))
        # Other edits also add, change and remove the index, so that it needs no draw of its own.
        modulus = (len(self.parts) + len(self.broken) + sum(self.revisions.values())) % 4 * 3
        for table in self.having((*FOLDS, *DERIVED, "accounts")):
            pieces.append((RANKING + INDEX * bool(modulus)).format(table=table, modulus=modulus))
        return "".join(pieces)

    def load(self, outside):
        names = {**vars(records), "fl": fl, "outside": outside}
        exec(compile(self.text(), "shop.py", "exec"), names)
        return names["app"]

    def _filled(self, template, part):
        return textwrap.dedent(template).format(
            version=self.version,
            on_error='"skip"' if self.skips else "fl.dlq()",
            orders='app.source("orders", outside.origin)'
            if "source" in self.parts
            else 'app.topic("orders", key=str, value=Order)',
            fail=f"fail({part!r}, order.number)" if part in self.broken else "pass",
            backfill=", backfill=True" if part in self.backfilled else "",
            erasable=", erasable=True" if self.is_erasable else "",
            revision=self.revisions.get(part, 0),
            form=f"Marks{self.forms.get(part, 0)}",
            spent_form=f"Marks{self.forms.get('spent', 0)}",
            minutes=self.minutes,
        )

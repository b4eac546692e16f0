"""What the shop's results may be. It knows records and code, and nothing of topics, offsets or tasks.

For each result and each record it keeps the possible fates: the revision of the function that has
processed the record, `LETTER` or `ABSENT`. There are several if the record arrived during a change.
A check narrows them to the fate that it finds, so whatever a result has once had must stay.
"""

from collections import Counter, defaultdict
from copy import deepcopy
from dataclasses import dataclass
from itertools import product

from tests.streams.life import records
from tests.streams.life.program import DERIVED, FOLDS, HISTORIES, STREAM_SINKS, TABLE_SINKS, WINDOWS
from tests.streams.life.views import VIEWS, batch_answer

LETTER, ABSENT = "a dead letter", "absent"
PATHS = {
    "spent": ("checked", "spent"),
    "counted": ("counted",),
    "totals": ("checked", "totals"),
    "minutes": ("checked",),
    "visits": (),
    "queued": (),
    "merged": (),
    "imported": (),
    "turnover": ("turnover",),
    "accounts": (),
    "forward": ("forward",),
    "ledger": ("checked",),
    "parcels": ("checked",),
    "reminders": (),
    "mails": ("notify",),
    "journal": (),
}
"""The results that are made of records, each with the steps on its way that may fail."""
OF_PAYMENTS = "turnover", "accounts", "forward", "journal"
"""Each number is a payment as well as an order. The other results are made of the orders."""


class BrokenRuleError(Exception):
    """`kind` is the same for failures that are alike."""

    def __init__(self, rule, kind, detail=""):
        self.kind = f"rule {rule}: {kind}"
        super().__init__(f"{self.kind}: {detail}")


@dataclass
class Seen:
    """rows: by result, pairs of a key and its marks. letters: the open ones, as (step, number)."""

    rows: dict
    letters: list
    calls: list
    now_ms: int


class ShopModel:
    def __init__(self, program):
        self.program = program
        self.numbers = set()
        self.in_flight = set()
        """The records since the last check: any code since then may have read them."""
        self.leaving = None
        """The earlier program during a rolling deploy: its workers may still read new records."""
        self.expired = set()
        self.lost = set()
        """The records that a restore of the broker has removed. A source reads its own again."""
        self.may_call = set()
        self.may_remind_again = set()
        self.not_reminded = set()
        """The records that waited in the state of `remind` at the last check."""
        self.not_sorted = set()
        """Likewise in the sorter. The code that is deployed when they leave it processes them."""
        self.dropped = set()
        """The records whose letters the user has dropped. They need no new letter."""
        self.forked = set()
        """The records whose results a target may have from before a restore of the broker."""
        self.forgotten = defaultdict(set)
        """By user, the records that existed when the user was forgotten."""
        self.forgotten_receipts = set()
        """The payments that a forgotten user had received. A later replay sends a new command."""
        self.previous = None
        """The program before the last switch, and the fates in the tables that were replaced."""
        self.in_gaps = defaultdict(set)
        """By table, the records that it lacks after a rollback. Their replays may be refused."""
        self.reset_count = 0
        self.fates = defaultdict(dict)

    def send(self, number):
        for numbers in self.numbers, self.in_flight, self.may_call:
            numbers.add(number)
        for result in self.program.having(PATHS):
            self.fates[result][number] = {self._fate(result, number)}
            self.fates[result][number].add(self._fate(result, number, self.leaving))

    def deploy(self, program, *, is_rolling=False):
        old, self.program = self.program, program
        self.leaving = old if is_rolling else None
        for result in program.having(PATHS):
            fates = self.fates[result]
            for number in self.numbers:
                if result not in old.parts:  # If it was there before, it may have kept its rows.
                    kept = fates.get(number, set())
                    if result not in program.backfilled:
                        fates[number] = kept | {ABSENT}
                    else:
                        fates[number] = kept | self._read_again(result, number, may_lack=True)
                if number in self.in_flight or (result == "queued" and number in self.not_sorted):
                    fates[number].add(self._fate(result, number))

    def recompute(self, results, *, may_lack=False):
        """`may_lack`: the user has accepted that expired records are missing."""
        for result in self.program.having(results):
            self.in_gaps[result] = set()
            self.fates[result] = {n: self._read_again(result, n, may_lack) for n in self.numbers}

    def recomputed(self, program, named):
        """By a rebuild with `--table`: also new tables, and those that others are computed from."""
        tables = {*(named or FOLDS), *(program.parts ^ self.program.parts)}
        if tables.intersection(program.having((*DERIVED, *VIEWS))):
            tables.add("spent")
        return [one for one in FOLDS if one in tables]

    def switch(self, program, tables, *, may_lack):
        """Another version takes over, with these tables recomputed."""
        replaced = {table: deepcopy(self.fates[table]) for table in tables}
        for fates, number in product(replaced.values(), self.in_flight):
            fates.pop(number, None)  # It may have arrived after the switch.
        self.previous = self.program, replaced
        self.deploy(program)
        self.reread_streams()
        self.recompute(tables, may_lack=may_lack)

    def roll_back(self, *, may_lack):
        """The replaced tables return, and their code reads the records that they lack."""
        program, tables = self.previous
        self.switch(program, tables, may_lack=may_lack)
        self.previous = None
        for table in program.having(tables):
            for number, old in tables[table].items():
                if not self._is_forgotten(table, number):
                    is_open = old & {LETTER, ABSENT}
                    self.fates[table][number] = old | self.fates[table][number] if is_open else old
                    if ABSENT in old:
                        self.in_gaps[table].add(number)

    def accept_pending(self):
        """The user has accepted that timers may give their results never or twice."""
        self.may_remind_again |= self.numbers
        for fates in self.fates["reminders"].values():
            fates.add(ABSENT)

    def accept_missing_state(self):
        """The user has accepted that the recomputed state of `remind` lacks expired records."""
        for number in self.not_reminded & self.expired:
            self.fates["reminders"][number].add(ABSENT)

    def resync(self, sink, *, accepts_gap):
        for number, fates in self.fates[sink].items() if sink in STREAM_SINKS else ():
            if accepts_gap or number in self.forked or self._is_of_forgotten(number):
                fates |= {LETTER, ABSENT}

    def forget(self, user):
        """Rows under other keys may stay, and so may what streams have written."""
        self.forgotten[user] |= self.numbers
        for number, fates in self.fates["forward"].items():
            if records.payee_of(number) == user and LETTER not in fates:
                self.forgotten_receipts.add(number)
        for result, by_number in self.fates.items():
            for number, fates in by_number.items():
                if self._is_forgotten(result, number):
                    by_number[number] = {ABSENT}
                elif self._is_of_forgotten(number) and (LETTER in fates or result == "reminders"):
                    fates.add(ABSENT)

    def batch(self, table, program):
        """The rows that other code gives for all records."""
        rows = defaultdict(list)
        for number in sorted(self.numbers):
            if (fate := self._fate(table, number, program)) not in (LETTER, ABSENT):
                rows[self._key(table, number)].append(records.mark(number, fate))
        return rows

    def _is_of_forgotten(self, number):
        return number in self.forgotten[records.user_of(number)]

    def _is_forgotten(self, result, number):
        if result == "forward":
            return number in self.forgotten_receipts
        return result not in ("totals", *STREAM_SINKS) and self._is_of_forgotten(number)

    def reread_streams(self):
        """What a stream lacks may arrive, but nothing a second time."""
        for result in self.program.having((*STREAM_SINKS, "forward")):
            for number, fates in self.fates[result].items():
                if fates & {LETTER, ABSENT}:
                    fates.add(self._fate(result, number))

    def replay(self, letters):
        self.may_call |= {number for _, number in letters}
        for result, number, fates in self._behind(letters):
            if fates & {LETTER, ABSENT}:
                if number not in self.in_gaps[result]:
                    fates.discard(LETTER)
                fates.add(self._fate(result, number))

    def drop(self, letters):
        self.dropped |= {number for _, number in letters}
        for _, _, fates in self._behind(letters):
            if LETTER in fates:
                fates.remove(LETTER)
                fates.add(ABSENT)

    def go_back_to(self, backup):
        """The model after the broker's restore. Targets may keep the results of the lost records."""
        for number in sorted(self.numbers - backup.numbers):
            backup.lost.add(number)
            backup.send(number)
        for sink in STREAM_SINKS:
            for number, fates in self.fates[sink].items():
                then = backup.fates[sink].setdefault(number, {ABSENT})
                if written := fates - {LETTER, ABSENT} - then:
                    then |= written
                    backup.forked.add(number)
        return backup

    def _behind(self, letters):
        for step, number in letters:
            for result, fates in self.fates.items():
                if step in PATHS[result] and number in fates:
                    yield result, number, fates[number]

    def _fate(self, result, number, program=None):
        program = program or self.program
        if self._is_forgotten(result, number):
            return ABSENT
        if number in self.lost and (result in OF_PAYMENTS or "source" not in program.parts):
            return ABSENT
        if any(records.fails(step, number) for step in program.broken.intersection(PATHS[result])):
            return ABSENT if program.skips else LETTER
        return program.revisions.get(result, 0)

    def _read_again(self, result, number, may_lack):
        fates = {self._fate(result, number)}
        if (LETTER in fates and number in self.dropped) or self._is_of_forgotten(number):
            fates.add(ABSENT)
        if may_lack and number in self.expired and result not in OF_PAYMENTS:
            fates.add(ABSENT)
        return fates

    def _key(self, result, number):
        if result in (*WINDOWS, *HISTORIES):
            time_ms = records.time_of(number)
            return records.user_of(number), time_ms - time_ms % (self.program.minutes * 60_000)
        of = {"totals": records.shelf_of, "forward": records.payee_of}
        return of.get(result, records.user_of)(number)

    # Checks

    def check(self, seen):
        """Call it when the app is at rest. Raises BrokenRuleError."""
        self.not_reminded, self.not_sorted = set(), set()
        for result in self.program.having(PATHS):
            self._check_records(result, seen)
        spent = dict(seen.rows.get("spent", ()))
        derived = {
            "odd": {key: marks for key, marks in spent.items() if records.is_odd(marks)},
            "named": spent,
            "overall": {"all": sorted(one for marks in spent.values() for one in marks)},
        }
        for table in self.program.having(DERIVED):
            _compare(2, "a derived table", table, dict(seen.rows[table]), derived[table])
        for view in self.program.having(VIEWS):
            answer = batch_answer(view, spent, seen.now_ms)
            _compare(2, "a view", view, Counter(seen.rows[view]), answer)
        for sink in self.program.having(TABLE_SINKS):
            table = dict(seen.rows[TABLE_SINKS[sink]])
            _compare(3, "a table's sink", sink, dict(seen.rows[sink]), table)
        if repeated := set(seen.calls) - self.may_call:
            raise BrokenRuleError(1, "outside calls are repeated", sorted(repeated))
        self.in_flight, self.may_call, self.leaving = set(), set(), None

    def _check_records(self, result, seen):
        rule, what = (2, "a table") if result in FOLDS else (3, "a stream's sink")
        if result in ("accounts", "forward"):
            rule, what = 1, "an aggregate"
        found, waiting = {}, {"reminders": self.not_reminded, "queued": self.not_sorted}
        for key, marks in seen.rows[result]:
            for number, revision in (divmod(one, 100) for one in marks):
                may_repeat = result == "reminders" and number in self.may_remind_again
                if number in found and not may_repeat:
                    raise BrokenRuleError(rule, f"{what} has a record twice", f"{result}, {number}")
                if key != self._key(result, number):
                    raise BrokenRuleError(rule, f"{what} has a wrong key", f"{result}, {key}")
                found[number] = revision
        for number in records.ARCHIVED if result in HISTORIES else ():
            if number not in found and not self.forgotten[records.user_of(number)]:
                raise BrokenRuleError(rule, "a window lacks a record of the history", number)
        for number, fates in self.fates[result].items():
            has_letter = any((step, number) in seen.letters for step in PATHS[result])
            fate = found.get(number, LETTER if has_letter and LETTER in fates else ABSENT)
            if fate == ABSENT and result in waiting and not self._is_due(number):
                waiting[result].add(number)
                continue
            if fate == ABSENT and result in STREAM_SINKS and self._is_of_forgotten(number):
                fates.add(ABSENT)  # A restored target does not get it again.
            if fate not in fates:
                detail = (
                    f"{number} in {result} is {fate}, not {' or '.join(sorted(map(str, fates)))}"
                )
                if self._is_forgotten(result, number):
                    raise BrokenRuleError(rule, f"{what} has a forgotten record", detail)
                if fate != ABSENT:
                    raise BrokenRuleError(rule, f"{what} has a result of other code", detail)
                if LETTER in fates:
                    raise BrokenRuleError(1, f"{what} lacks a failed record's letter", detail)
                record = "an expired record" if number in self.expired else "a record"
                raise BrokenRuleError(rule, f"{what} lacks {record}", detail)
            self.fates[result][number] = {fate}

    def _is_due(self, number):
        """Whether a later order of its user must have fired its timer, or released it."""
        return any(
            records.user_of(later) == records.user_of(number)
            and records.time_of(later) > records.time_of(number) + records.TIMER_MS
            for later in self.numbers - self.lost
        )


def _compare(rule, what, name, found, expected):
    for key in sorted(found.keys() | expected.keys(), key=str):
        has, wanted = found.get(key) or None, expected.get(key) or None
        if has != wanted:
            fault = "has a stale row" if wanted else "keeps a row that is gone"
            detail = f"{name}[{key}] is {has}, not {wanted}"
            raise BrokenRuleError(rule, f"{what} {fault if has else 'lacks a row'}", detail)

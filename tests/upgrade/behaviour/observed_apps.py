"""The base of the generated apps. It keeps track of what is promised for each step, and what to read."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import flowlog as fl
from tests.streams.random_apps import KEYS, Stream, Table, same
from tests.streams.random_changing_rows import ChangingRowsApp
from tests.upgrade.behaviour.functions import Calls, WatchedApp, watched
from tests.upgrade.behaviour.promises import INPUT, UNORDERED, UPDATES, Promise, Records

APP = "app"
OTHER_DLQ = "other-dlq"
POLICIES = {"stop": "stop", "skip": "skip", "dlq": fl.dlq(), "other dlq": fl.dlq(OTHER_DLQ)}

KEEPS_PROMISE = {
    *("filter_map", "flat_map", "awaited", "suspending", "numbered", "deleting", "global_lookup"),
    *("plain_with_deletes", "awaited_with_deletes", "stateful_with_deletes"),
}
"""The steps of `RandomApp` whose results are as definite as their input."""
WATCHED = KEEPS_PROMISE | {
    *("delayed", "silence", "fold", "fold_with_deletes", "pairs", "lookup", "history"),
}
"""Those whose functions get definite values. A join of tables also gets rows that do not last."""
STATE_FOLLOWS_ORDER = {"numbered", "stateful_with_deletes", "fold", "fold_with_deletes"}


@dataclass
class Step:
    """A step as a report shows it. Its `traits` are its kind and its options, as in "emit=close"."""

    name: str
    traits: list[str]
    sources: list[str]

    def __str__(self):
        return f"{self.name} = {self.traits[0]}({', '.join([*self.sources, *self.traits[1:]])})"


@dataclass(frozen=True)
class Output:
    """A topic to compare. `what` is its name in a report."""

    step: str
    what: str
    topic: str
    promise: Promise


@dataclass(frozen=True)
class Query:
    """A read of a table, whose result is compared at the end. It yields keys and values."""

    step: str
    what: str
    read: Callable
    promise: Promise = UPDATES


class ObservedApp(ChangingRowsApp):
    """A `RandomApp` that is compared with another run of itself, so its steps need no model.

    `app` is the wrapper for the inherited steps, and `real_app` the `fl.App`.
    """

    span_ms, step_range = 900, (1, 4)

    def __init__(self, seed, *, has_driver, record_factor):
        self.has_driver = has_driver
        self.steps: dict[str, Step] = {}
        self.promised: dict[str, Promise] = {}
        """By step, for its results."""
        self.calls: dict[str, tuple[Calls, Records]] = {}
        """By step, with how much of them is definite at most."""
        self.outputs: list[Output] = []
        self.queries: list[Query] = []
        self.given_source: Stream | None = None
        """If set, the only stream that new steps read."""
        self.needs_stop = False
        """The next step that can fail is to stop the app. Otherwise no step with "stop" fails."""
        self._record_factor = record_factor
        super().__init__(seed, wait="1h")

    def __str__(self):
        head = f"partitions={self.partitions}, on_error={self.policy}, disorder={self.disorder_ms}"
        return "\n".join([head, *map(str, self.steps.values())])

    def new_app(self, **options):
        self.policy = self.random.choice(("stop", "skip", "dlq", "dlq"))
        self.real_app = fl.App(APP, on_error=POLICIES[self.policy], **options)
        return WatchedApp(self.real_app, self._prepare)

    # Sources

    def records(self, count):
        """More than usual, while enough times are left for the other topics.

        Round times are taken first, so that many records lie exactly on a bound.
        """
        self.times.sort(key=lambda time: (time % 10 == 0, time % 5 == 0))
        more = count * self._record_factor
        return super().records(more if len(self.times) - more > 300 else count)

    def stream(self, *, new=0.05):
        return self.given_source or super().stream(new=new)

    # Promises

    def name(self, step, *arguments):
        """Add a step. The promise for a step of `RandomApp` follows from its kind; others set theirs."""
        name = f"n{len(self.steps)}"
        sources = [each.name for each in arguments if isinstance(each, Stream | Table)]
        options = [str(each) for each in arguments if not isinstance(each, Stream | Table)]
        self.steps[name] = self._latest = Step(name, [step, *options], sources)
        self.promised[name] = self._promise_of(step, [self.promised[each] for each in sources])
        return name

    def _promise_of(self, kind, given):
        if kind == "topic":
            return INPUT
        if kind in KEEPS_PROMISE:
            return given[0]
        if kind not in ("by", "repartition", "lookup", "merge"):
            return UNORDERED
        moved = replace(given[0], has_offsets=False, has_ids=False)
        if kind == "merge":
            return replace(UNORDERED, has_source=all(each.has_source for each in given))
        if kind == "by":
            keeps_order = moved.records is Records.PARTITION_ORDER and self.partitions == 1
            return moved if keeps_order else moved.at_most(Records.ALL)
        return moved.at_most(Records.KEY_ORDER)

    def made(self, name, handle, promise, *, like=None):
        """A new stream. It has the topics of `like`, but no model of its records."""
        self.promised[name] = promise
        return Stream(name, handle, [], like.topics if like else frozenset(), prompt=False)

    def made_table(self, name, handle, *, like):
        self.promised[name] = UPDATES
        return Table(name, handle, lambda _: {}, like.topics, prompt=False)

    # Calls and failures

    def watch(self, name, promise, *, at_most=Records.KEY_ORDER, may_fail=True, must_fail=False):
        """Draw a step's error policy. Return its `Calls`, and the options for its decorator."""
        policy = self.random.choice((None, None, *POLICIES))
        may_fail = may_fail and not promise.is_updates
        fails = may_fail and (policy or self.policy) != "stop" and self.random.random() < 0.7
        if must_fail:
            policy, fails = self.random.choice(("skip", "dlq")), True
        elif may_fail and self.needs_stop:
            policy, fails, self.needs_stop = "stop", True, False
        self.steps[name].traits += [f"on_error={policy}"] * bool(policy) + ["fails"] * fails
        calls = Calls(name, promise, fails)
        self.calls[name] = calls, at_most
        return calls, {"on_error": POLICIES[policy]} if policy else {}

    def _prepare(self, method, function):
        """Watch the function of the step that `RandomApp` has just named.

        Some are left as they are, because flowlog takes shortcuts for simple functions.
        """
        name, (kind, *options) = self._latest.name, self._latest.traits
        if kind not in WATCHED or self.random.random() < 0.2:
            return function, {}
        promise = self.promised[self._latest.sources[0]]
        has_state = promise.is_ordered and kind in STATE_FOLLOWS_ORDER and "ttl" not in options
        values, at_most = slice(1), Records.ALL
        if method == "table":  # A fold may be called again after a failure.
            values, at_most = slice(1, 2), Records.DISTINCT
        elif method == "join" and "exact=False" not in options:
            values = slice(2)
        if kind in ("pairs", "history"):
            promise = UNORDERED
        elif kind == "lookup":
            promise = self.promised[name]
        # A failure costs all pairs of the record that came second, and that may be either.
        calls, more = self.watch(name, promise, at_most=at_most, may_fail=kind != "pairs")
        return watched(function, calls, values=values, has_state=has_state), more

    # What to compare

    def write(self, stream):
        """Compare the records of a stream or a table's updates."""
        topic = f"out-{stream.name}"
        stream.handle.to(topic)
        self.outputs.append(Output(stream.name, "results", topic, self.promised[stream.name]))

    def side_topic(self, name, what, promise):
        """A topic for a step's late records, or for those that it sends."""
        topic = self.real_app.topic(f"{what}-{name}".replace(" ", "-"), key=str, value=int)
        self.outputs.append(Output(name, what, topic.name, promise))
        return topic

    def query_rows(self, name, table, promise=UPDATES):
        self.queries.append(Query(name, "rows", lambda _: table.local.items(), promise))

    def add_outputs(self):
        """Write the last results, and some others: a step with two readers runs other code."""
        read = {source for step in self.steps.values() for source in step.sources}
        for node in self.nodes():
            is_inner = node.name in read
            if not is_inner or (self.steps[node.name].sources and self.random.random() < 0.5):
                self.write(node)
            if isinstance(node, Table):
                self.query_rows(node.name, node.handle)
                self._maybe_index(node)
        self.outputs.append(Output("", "late records", self.late.name, UNORDERED))

    def _maybe_index(self, table):
        """Only `app.test()` reads an index without a connection."""
        if self.has_driver and self.random.random() < 0.3:
            index = table.handle.index(same, name=f"{table.name}-index")
            self.queries.append(Query(table.name, "index", partial(_found, index), UNORDERED))


def _found(index, driver):
    rows = [row for row in driver.find(index) if row[0] in KEYS]
    return [(key, (place, value)) for place, (key, value) in enumerate(rows)]

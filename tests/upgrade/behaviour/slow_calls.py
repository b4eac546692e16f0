"""Steps whose calls run beside the worker's loop, with random options. One fits behind any step."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import flowlog as fl
from tests.streams.random_apps import Stream
from tests.upgrade.behaviour.functions import key_text, number_of
from tests.upgrade.behaviour.observed_apps import ObservedApp
from tests.upgrade.behaviour.promises import Records

FORMS = "async", "bare async", "threads", "generator", "batch", "async batch"
ATTEMPTS = 3
WAITING = {"batch": 50, "within": "1s"}
"""A batch that keeps its records through many commits."""
BATCHES = {"batch": 1}, {"batch": 4}, {"batch": 4, "within": "200ms"}, WAITING


class Service:
    """A resource, which stands for the client of a service."""

    turns_max = 3
    """A call waits for fewer turns of the event loop than this."""


def result_of(value, *more):
    """A step's result. A delete and a heartbeat stay what they are."""
    if value is None:
        return fl.Tombstone
    return value if isinstance(value, int) and value < 0 else number_of(value, *more)


class SlowCallsApp(ObservedApp):
    """An app that can put slow calls behind a stream or a table, whatever its keys and values are."""

    def new_app(self, **options):
        # A release that lacks an option refuses the whole app, so most apps do without each.
        self._has_independent, self._has_pauses = self.seed % 5 == 2, self.seed % 10 in (3, 7)
        app = super().new_app(**options)

        @self.real_app.resource
        def service() -> Service:
            return Service()

        return app

    def add_calls(self, source, value=int):
        """Add a branch or two with slow calls, and compare their results.

        value: the type of the source's values; with None among them, the calls get deletes.
        """
        for _ in range(self.random.choice((1, 1, 1, 2))):
            last, last_value = source, value
            for step in self.random.choice(
                [[self.slow_call]] * 4 + [[self.plain, self.slow_call], [self.slow_call] * 2]
            ):
                last = step(last, last_value)
                last_value = int | None if isinstance(None, value) else int
            self.write(last)

    def plain(self, source, value=int):
        name, promise = self.name("plain", source), self.promised[source.name]
        calls, options = self.watch(name, promise)

        def step(given: value, ctx: fl.Ctx) -> int | type[fl.Tombstone]:
            calls.note(given, ctx)
            calls.maybe_fail(given, ctx)
            return result_of(given)

        handle = self.real_app.stream(source.handle, name=name, **options)(step)
        return self._behind(source, name, handle, promise)

    def slow_call(self, source=None, value=int, form=None, batches=BATCHES):
        source = source or self.stream()
        form, given = form or self.random.choice(FORMS), self.promised[source.name]
        options = self._call_options(form, given, batches)
        shown = [f"{option}={setting}" for option, setting in options.items() if option != "retry"]
        name = self.name("slow_call", source, form, *shown, *["retry"] * ("retry" in options))

        promise, at_most = given, Records.KEY_ORDER
        if options.get("ordered") == "none":
            at_most = Records.ALL
        if options.get("independent"):
            promise = given.at_most(at_most)
        if form == "generator" and not given.has_source:  # Its results have no window for an id.
            promise = replace(promise, has_ids=False)
        # A batch fails as a whole, unless it is called again in parts.
        may_fail = options.get("batch", 1) == 1 or "independent" in options
        if "batch" in options:
            at_most = Records.DISTINCT
        if form != "bare async":
            calls, policy = self.watch(name, given, at_most=at_most, may_fail=may_fail)
            options |= policy
            attempt = self._attempt(name, calls, options)
        else:
            attempt = None
        function = _FUNCTIONS[form](value, attempt)
        handle = self.real_app.stream(source.handle, name=name, **options)(function)
        return self._behind(source, name, handle, promise)

    def _behind(self, source, name, handle, promise):
        made = self.made(name, handle, promise, like=source)
        return replace(made, prompt=isinstance(source, Stream) and source.prompt)

    def _call_options(self, form, given, batches):
        pick = self.random
        if form == "bare async":
            return {}
        choices = {
            "concurrency": (1, 4),
            # Of updates, only the last call is definite, so they must keep their order.
            "ordered": ("key", "partition", "key" if given.is_updates else "none"),
            "timeout": ("1h",),  # It is in real time.
            "rate": ("100/s",),
        }
        options = {name: pick.choice(some) for name, some in choices.items() if pick.random() < 0.3}
        if pick.random() < 0.6 or ("async" not in form and not options.keys() - {"ordered"}):
            options["retry"] = fl.retry(ATTEMPTS, on=ConnectionError)
        if "batch" in form:
            options |= pick.choice(batches)
            if options.get("ordered") == "key":
                del options["ordered"]
        if self._has_independent and options.get("ordered") != "partition" and pick.random() < 0.7:
            options["independent"] = True
        return options

    def _attempt(self, name, calls, options):
        """The function that makes one attempt for some records, and returns their results."""
        pick, refusal, sent = self.random, None, None
        if self._has_pauses and pick.random() < 0.5:
            self.steps[name].traits.append("pauses")
            refusal = _pause(fl.RetryLaterError)
        elif "retry" in options:
            refusal = ConnectionError
        if not calls.promise.is_updates and pick.random() < 0.3:
            promise = replace(calls.promise, has_source=False).at_most(Records.ALL)
            sent = self.side_topic(name, "sent records", promise)

        def attempt(values, contexts):
            records = list(zip(values, contexts, strict=True))
            for value, ctx in records:
                calls.note(value, ctx)
                if sent is not None:
                    ctx.send(sent, number_of(value), key=key_text(ctx.key))
            if refusal and sum(calls.is_first_attempt(*record) for record in records):
                raise refusal()
            for value, ctx in records:
                calls.maybe_fail(value, ctx)
                calls.maybe_fail(value, ctx, error=ConnectionError)
            return [result_of(value, name) for value in values]

        return attempt


def _pause(error):
    return lambda: error("busy", after_s=1)


Result = int | type[fl.Tombstone]


def _async(value, attempt):
    async def call(given: value, ctx: fl.Ctx, service: fl.Resource[Service]) -> Result:
        for _ in range(number_of(given) % service.turns_max):  # So a later call may end first.
            await asyncio.sleep(0)
        return attempt([given], [ctx])[0]

    return call


def _bare_async(value, _):
    async def call(given: value) -> Result:
        await asyncio.sleep(0)
        return result_of(given)

    return call


def _threads(value, attempt):
    def call(given: value, ctx: fl.Ctx) -> Result:
        return attempt([given], [ctx])[0]

    return call


def _generator(value, attempt):
    def call(given: value, ctx: fl.Ctx) -> Iterator[Result]:
        yield from attempt([given], [ctx]) * (1 + number_of(given) % 2)

    return call


def _batch(value, attempt):
    def call(given: fl.Batch[value]) -> list[Result]:
        return attempt(given, given.contexts)

    return call


def _async_batch(value, attempt):
    async def call(given: fl.Batch[value]) -> list[Result]:
        await asyncio.sleep(0)
        return attempt(given, given.contexts)

    return call


_FUNCTIONS = dict(
    zip(FORMS, (_async, _bare_async, _threads, _generator, _batch, _async_batch), strict=True)
)

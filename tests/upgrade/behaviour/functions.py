"""Notes the calls that the generated functions get, and lets some of them fail."""

import inspect
import threading
from dataclasses import dataclass, field
from functools import wraps
from zlib import crc32

import flowlog as fl
from tests.streams.random_apps import HEARTBEATS
from tests.upgrade.behaviour.promises import Item, Promise, text_of

SKIPPED_HEADERS = "flowlog."
"""The prefix of flowlog's own headers, some of which depend on commits."""


class BadRecordError(Exception):
    """A failure that no step retries."""


def number_of(*values):
    """A positive number that depends on all the values."""
    return crc32(text_of(values).encode()) % 1009 + 1


def key_text(key):
    if isinstance(key, fl.Windowed):
        return f"{key.key} {key.start}-{key.end}"
    return key if isinstance(key, str) else text_of(key)


def is_heartbeat(key):
    """Whether a key's text is that of a heartbeat, whose last results may still be held back."""
    return key.partition(" ")[0] in HEARTBEATS


def headers_text(headers):
    return str([tuple(pair) for pair in headers or () if not pair[0].startswith(SKIPPED_HEADERS)])


@dataclass
class Calls:
    """The calls of one step's functions.

    promise: for the step's input. It decides which parts of `fl.Ctx` are noted.
    fails: the function raises `BadRecordError` for about one value in seven.
    """

    name: str
    promise: Promise
    fails: bool
    items: list[Item] = field(default_factory=list)
    _refused: set[str] = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def note(self, value, ctx=None, *, state=None):
        key = "" if ctx is None else key_text(ctx.key)
        if is_heartbeat(key):
            return
        if self.promise.is_updates:
            self.items.append(Item(key, None if value is None else text_of(value)))
            return
        parts = [text_of(value), *([] if state is None else [f"state {text_of(state)}"])]
        self.items.append(Item(key, ", ".join([*parts, *self._context(ctx)])))

    def _context(self, ctx):
        if ctx is None:
            return
        if self.promise.has_times:
            yield f"at {ctx.timestamp}"
        if self.promise.has_source:
            yield f"headers {headers_text(ctx.headers)}"
        if self.promise.has_offsets:
            yield f"from {ctx.topic}-{ctx.partition}@{ctx.offset}"
        if self.promise.has_ids:
            yield f"id {ctx.id}"

    def maybe_fail(self, value, ctx=None, *, error=BadRecordError):
        """Raise for the same values each time. Each class of error has its own values."""
        key = "" if ctx is None else key_text(ctx.key)
        is_bad = number_of(self.name, value, error.__name__) % 7 == 0
        if self.fails and is_bad and not is_heartbeat(key):
            raise error(f"{self.name} cannot take {text_of(value)}")

    def is_first_attempt(self, value, ctx):
        """Whether this is the first call for one of the records whose first call is refused."""
        key = key_text(ctx.key) if self.promise.has_keys else ""
        record = f"{key} {text_of(value)} {ctx.timestamp if self.promise.has_times else ''}"
        with self._lock:
            is_first = number_of(value) % 4 == 0 and record not in self._refused
            self._refused.add(record)
        return is_first


def watched(function, calls, *, values=slice(1), has_state=False):
    """The function, with its signature. It notes each call, and may fail after it has run.

    values: those of its arguments that are definite.
    has_state: its state is definite too: a fold's first argument, or an `fl.State`.
    """

    def before(arguments):
        """Note the call, and return what to do after it."""
        given = arguments[values]
        if any(isinstance(value, int) and value < 0 for value in given):
            return lambda: None
        ctx = next((each for each in arguments if isinstance(each, fl.Ctx)), None)
        states = [each.value for each in arguments if isinstance(each, fl.State)]
        calls.note(
            given, ctx, state=[*arguments[: values.start or 0], *states] if has_state else None
        )
        return lambda: calls.maybe_fail(given, ctx)

    async def coroutine(*arguments):
        after = before(arguments)
        result = await function(*arguments)
        after()
        return result

    def generator(*arguments):
        after = before(arguments)
        yield from function(*arguments)
        after()

    def plain(*arguments):
        after = before(arguments)
        result = function(*arguments)
        after()
        return result

    if inspect.iscoroutinefunction(function):
        return wraps(function)(coroutine)
    return wraps(function)(generator if inspect.isgeneratorfunction(function) else plain)


class WatchedApp:
    """An `fl.App` whose decorators first pass their function and options to `prepare`.

    So the steps of `RandomApp` get error policies, and their calls are noted.
    """

    def __init__(self, app, prepare):
        self._app, self._prepare = app, prepare

    def __getattr__(self, name):
        return getattr(self._app, name)

    def stream(self, *sources, **options):
        return self._decorator("stream", sources, options)

    def join(self, *sources, **options):
        return self._decorator("join", sources, options)

    def table(self, source, **options):
        if isinstance(source, str) or "agg" in options:
            return self._app.table(source, **options)
        return self._decorator("table", [source], options)

    def _decorator(self, method, sources, options):
        def decorate(function):
            function, more = self._prepare(method, function)
            return getattr(self._app, method)(*sources, **options, **more)(function)

        return decorate

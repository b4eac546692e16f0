"""Event sourcing: an aggregate's types and handlers, and how a handler is called."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NoReturn

from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.tagged import Tagged

from .command_records import AggregateTopics


class HandlerCtx:
    """The `fl.Ctx` of a command or event handler.

    It has only what is stored with an event, so a handler gets the same in every replay.
    """

    __slots__ = ("_key", "_key_serde", "_metadata", "_timestamp_ms")

    def __init__(
        self, key_serde: Serde[Any], key: bytes, timestamp_ms: int, metadata: Mapping[str, str]
    ) -> None:
        self._key_serde = key_serde
        self._key = key
        self._timestamp_ms = timestamp_ms
        self._metadata = metadata

    @property
    def key(self) -> Any:
        return self._key_serde.decode(self._key)

    @property
    def timestamp(self) -> int:
        return self._timestamp_ms

    @property
    def metadata(self) -> dict[str, str]:
        return dict(self._metadata)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"an aggregate's handler has no ctx.{name}, only ctx.key, ctx.timestamp and"
            " ctx.metadata: use it in a step that reads the aggregate's events"
        )


@dataclass(slots=True)
class Model:
    """An aggregate's types and the user's command and event handlers. The decorators fill it."""

    name: str
    topics: AggregateTopics
    init: Callable[[], Any]
    commands: Tagged
    events: Tagged
    deciders: dict[type, Callable[[Any, Any], Any]]
    appliers: dict[type, Callable[[Any, Any], Any]]
    remember_ms: int
    secrets_topic: str = ""
    """Empty unless it is erasable."""
    commands_with_ctx: set[type] = field(default_factory=set)
    """The classes whose handlers take an `fl.Ctx`."""
    events_with_ctx: set[type] = field(default_factory=set)

    undigested_fields = "commands_with_ctx", "events_with_ctx"
    """They follow from the handlers."""

    def decide(self, state: Any, command: Any, ctx: HandlerCtx) -> list[Any]:
        """The events for a command."""
        function: Callable[..., Any] = self.deciders[kind := type(command)]
        takes_ctx = kind in self.commands_with_ctx
        decided = function(state, command, ctx) if takes_ctx else function(state, command)
        if decided is None:
            return []
        return list(decided) if isinstance(decided, list | tuple | Iterator) else [decided]

    def apply(self, state: Any, event: Any, ctx: HandlerCtx | None) -> Any:
        """The state after an event. The function may change the state that it is given.

        `ctx` may be None if no event handler takes one.
        """
        function: Callable[..., Any] = self.appliers[kind := type(event)]
        takes_ctx = kind in self.events_with_ctx
        after = function(state, event, ctx) if takes_ctx else function(state, event)
        if after is None:
            raise TypeError(f"{function.__name__} returned None: return the next state")
        return after

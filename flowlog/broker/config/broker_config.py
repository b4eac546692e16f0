"""A broker's settings as read at start: text by Kafka key, parsed once, with typed access."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from flowlog.errors import ConfigError

from .broker_keys import BROKER_KEYS
from .keys import ConfigValue
from .listeners import (
    Endpoint,
    ListenerConfig,
    ListenerSettings,
    controller_names,
    endpoints,
    read_listeners,
)
from .tiering_keys import STORE_URL, SYSTEM_ENABLE
from .translation import translate

OUTRANKED_BY: Final[Mapping[str, tuple[str, ...]]] = {
    "broker.id": ("node.id",),
    "log.dir": ("log.dirs",),
    "log.retention.hours": ("log.retention.ms", "log.retention.minutes"),
    "log.retention.minutes": ("log.retention.ms",),
    "log.roll.hours": ("log.roll.ms",),
    "log.roll.jitter.hours": ("log.roll.jitter.ms",),
    "log.flush.scheduler.interval.ms": ("log.flush.interval.ms",),
}
"""Settings that have no effect beside another name for the same thing. The strongest name is first."""


@dataclass(frozen=True)
class BrokerConfig:
    """The settings given at start (`properties`) over the defaults; read with `integer` and so on."""

    properties: Mapping[str, str] = field(default_factory=dict, repr=False)

    @classmethod
    def from_properties(cls, properties: Mapping[str, str], *, quiet: bool = False) -> BrokerConfig:
        """Check every key and value. Unless `quiet`, log what `translate` changed or left out.

        Raises:
            ConfigError: an unknown key (with a suggestion), or an invalid or unsupported value.
        """
        translation = translate(properties)
        config = cls(translation.settings if quiet else translation.logged())
        config.voters  # noqa: B018 - an address that cannot be read must fail here
        folders = [folder.absolute() for folder in config.data_dirs]
        if not folders or len(set(folders)) < len(folders):
            raise ConfigError("log.dirs: give at least one folder, and no folder twice")
        return config

    def text(self, name: str) -> str | None:
        """The setting's text: as given, else derived from its older spellings, else the default."""
        if name in self.properties:
            return self.properties[name]
        return self._derived(name) or BROKER_KEYS[name].default

    def is_given(self, name: str) -> bool:
        """Whether it was set explicitly, under this or an older name, even to its default."""
        return name in self.properties or self._derived(name) is not None

    def _derived(self, name: str) -> str | None:
        if name == SYSTEM_ENABLE and self.string(STORE_URL):
            return "true"
        if name == "log.retention.ms":
            for key, unit_ms in (
                ("log.retention.minutes", 60_000),
                ("log.retention.hours", 3_600_000),
            ):
                if key in self.properties:
                    count = int(self.properties[key])
                    return str(count * unit_ms if count >= 0 else -1)
        if name in ("log.roll.ms", "log.roll.jitter.ms"):
            hours = self.properties.get(f"{name.removesuffix('ms')}hours")
            return None if hours is None else str(int(hours) * 3_600_000)
        if name == "log.flush.interval.ms":
            return self.properties.get("log.flush.scheduler.interval.ms")
        return None

    def value(self, name: str) -> ConfigValue:
        """The parsed setting. The key must have a value or a default."""
        text = self.text(name)
        assert text is not None, f"{name} has no default"
        return BROKER_KEYS[name].parse(text)

    def integer(self, name: str) -> int:
        value = self.value(name)
        assert isinstance(value, int), name
        return value

    def number(self, name: str) -> float:
        value = self.value(name)
        assert isinstance(value, float), name
        return value

    def boolean(self, name: str) -> bool:
        return self.value(name) is True

    def string(self, name: str) -> str:
        value = self.value(name)
        assert isinstance(value, str), name
        return value

    def strings(self, name: str) -> tuple[str, ...]:
        value = self.value(name)
        assert isinstance(value, tuple), name
        return value

    @cached_property
    def syncs_writes(self) -> bool:
        """Whether a record must be on disk before it is acknowledged, whatever its topic says."""
        return self.string("durability") == "fsync"

    @cached_property
    def listeners(self) -> Mapping[str, ListenerConfig]:
        """All listeners by name, in the order given."""
        return read_listeners(self.properties)

    @cached_property
    def client_listeners(self) -> list[ListenerConfig]:
        """All but the controller listeners; the inter-broker listener comes first."""
        found = (listener for listener in self.listeners.values() if listener.is_for_clients)
        return sorted(found, key=lambda listener: not listener.is_for_brokers)

    @property
    def controller_names(self) -> list[str]:
        return controller_names(self.properties)

    @property
    def quorum_listeners(self) -> list[ListenerConfig]:
        """Where other nodes reach this one as a voter; the first is its address in `voters`."""
        own = [self.listeners[name] for name in self.controller_names if name in self.listeners]
        return own or self.client_listeners

    @property
    def quorum_security(self) -> ListenerSettings:
        """The settings of the listener by which this node reaches the voters."""
        name = next(iter(self.controller_names), self.client_listeners[0].name)
        return ListenerSettings.of(name, self.properties)

    def with_endpoint(self, key: str, endpoint: Endpoint) -> BrokerConfig:
        """The settings with this entry in `listeners` or `advertised.listeners`."""
        entries = endpoints(self.properties, key) | {endpoint.name: endpoint}
        text = ",".join(map(str, entries.values()))
        return replace(self, properties={**self.properties, key: text})

    @property
    def voters(self) -> dict[int, tuple[str, int]]:
        """Host and port of the quorum voters, by node id; empty for a standalone broker.

        Raises:
            ConfigError: an entry is not ID@HOST:PORT, or an id appears twice.
        """
        found: dict[int, tuple[str, int]] = {}
        for text in self.strings("controller.quorum.voters"):
            node_id, _, address = text.partition("@")
            if not node_id.isdigit() or int(node_id) in found:
                raise ConfigError(
                    f"controller.quorum.voters: {text!r} needs a unique node id, as in 1@host:9092"
                )
            endpoint = Endpoint.parse(address)
            found[int(node_id)] = endpoint.host, endpoint.port
        return found

    @property
    def data_dirs(self) -> tuple[Path, ...]:
        return tuple(map(Path, self.strings("log.dirs")))

    @property
    def data_dir(self) -> Path:
        """The first data folder, which holds the metadata."""
        return self.data_dirs[0]


def refuse_outranked(flags: Mapping[str, str], settings: Mapping[str, str]) -> None:
    """Raise ConfigError if a flag has no effect on the translated `settings`.

    The flag does not win, because a broker that used to ignore it could then delete records, or
    start on an empty folder.
    """
    for name, stronger in OUTRANKED_BY.items():
        rivals = [rival for rival in stronger if rival in settings]
        if name not in flags or not rivals or not flags.keys().isdisjoint(stronger):
            continue
        alone = BrokerConfig(translate({name: flags[name]}).settings)
        main = stronger[0]
        if alone.value(main) != BrokerConfig(settings).value(main):
            raise ConfigError(
                f"-X {name}={flags[name]} would have no effect: the file or the environment has"
                f" {rivals[0]}={settings[rivals[0]]}",
                hint=f"remove one of them, or give -X {main}={alone.text(main)}",
            )

"""docs/reference/settings.md, from the tables of settings."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping

from flowlog.broker.config.broker_keys import BROKER_KEYS
from flowlog.broker.config.group_keys import GROUP_KEYS
from flowlog.broker.config.keys import INT_MAX, LONG_MAX, ConfigKey
from flowlog.broker.config.metrics_keys import METRICS_KEYS
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.config.unused_keys import IGNORED_KEYS, REFUSED_KEYS
from flowlog.cli.run import worker
from flowlog.client.direct.settings import HONOURED
from flowlog.running.app import App
from flowlog.streams.transports.kafka import group_reader, sender
from flowlog.streams.transports.shared import group_protocol

from . import docstrings
from .cli_page import option_table, own_options
from .markdown import code, link, prose, table
from .quantities import readable


def blocks() -> Iterator[str]:
    yield "# Settings"
    yield table(
        ("settings of", "are given by"),
        [
            (link("an app", "App"), "`fl.App(...)`"),
            (link("a worker", "Worker"), "options of `flowlog worker`, and `-X KEY=VALUE`"),
            (link("a topic", "Topic"), "`flowlog topics alter TOPIC -s KEY=VALUE`"),
            (link("a broker", "Broker"), "`flowlog broker -X KEY=VALUE`, a variable or a file"),
            (link("a group", "Group"), "a Kafka admin client"),
        ],
    )
    yield "## App"
    yield _app_table()
    yield "## Worker"
    yield option_table(own_options(worker.command))
    yield "### Client properties"
    yield (
        "`-X KEY=VALUE` takes any property of librdkafka, such as `security.protocol`. On"
        " librdkafka a worker starts from these values; transactional producers choose their own"
        " linger and timeouts."
    )
    yield table(("property", "value", "used by"), _client_rows())
    yield (
        "The [direct transport](../operating/transports.md) has the same timeouts and smaller"
        " buffers. It supports the usual values of these properties, and any other selects"
        f" librdkafka: {', '.join(map(code, sorted(HONOURED)))}."
    )
    yield "## Topic"
    yield "A topic without a value of its own takes that of the broker setting that is named."
    yield from _sections(TOPIC_KEYS)
    yield "## Broker"
    yield (
        "`-X KEY=VALUE` overrides variables (`FLOWLOG_BROKER__NODE_ID` is `node.id`), which override"
        " the file of `--config`. `flowlog cluster set` changes a *dynamic* setting while brokers"
        " run, and overrides all three. An unknown name is an error."
    )
    yield from _sections(BROKER_KEYS)
    yield "## Group"
    yield "Set with IncrementalAlterConfigs on the resource type `GROUP`."
    yield from _sections(GROUP_KEYS)
    yield "## Client metrics"
    yield "The settings of a subscription to client metrics (KIP-714)."
    yield from _sections(METRICS_KEYS)
    yield "## Kafka's settings that are refused"
    yield "The broker does not start with these, unless they are empty or have the value shown."
    yield _by_reason(REFUSED_KEYS)
    yield "## Kafka's settings that have no effect"
    yield "The broker accepts these, and logs a line for each."
    yield _by_reason(IGNORED_KEYS)


def _app_table() -> str:
    meanings = docstrings.arguments(inspect.getdoc(App) or "")
    rows = [
        (
            code(name),
            code(one.annotation).replace(" | ", "` or `"),
            "required" if one.default is one.empty else code(repr(one.default)),
            meanings.get(name, ""),
        )
        for name, one in inspect.signature(App).parameters.items()
    ]
    return table(("argument", "type", "default", "meaning"), rows)


def _client_rows() -> Iterator[tuple[str, str, str]]:
    for user, properties in {
        "consumer": group_reader._SETTINGS,
        "group, with the consumer protocol": group_protocol._TIMES,
        "group, with the classic protocol": group_protocol.CLASSIC_SETTINGS,
        "producer": sender._SETTINGS,
    }.items():
        for name, value in sorted(properties.items()):
            yield code(name), code(str(value).lower()) + _gloss(name, value), user


def _sections(keys: Mapping[str, ConfigKey]) -> Iterator[str]:
    """A heading for each setting, so that links and the search lead to it."""
    for name, key in sorted(keys.items()):
        yield f"### {name}"
        yield prose(key.doc)
        yield " · ".join(_facts(key))


def _facts(key: ConfigKey) -> Iterator[str]:
    default = code(key.default) if key.default else "none" if key.default is None else "empty"
    yield f"**Default:** {default}{_gloss(key.name, key.default)}"
    yield key.type.name.lower()
    if key.is_fixed:
        yield "only the default is supported"
    elif key.choices:
        yield ", ".join(map(code, key.choices))
    else:
        if key.low is not None and key.low > -LONG_MAX:
            yield f"at least {key.low}{_gloss(key.name, key.low)}"
        if key.high not in (None, INT_MAX, LONG_MAX):
            yield f"at most {key.high}{_gloss(key.name, key.high)}"
    if key.dynamic:
        yield "dynamic"
    if key.broker_key:
        yield f"broker setting: {code(key.broker_key)}"


def _gloss(name: str, value: object) -> str:
    text = readable(name, str(value))
    return f" ({text})" if text else ""


def _by_reason(keys: Mapping[str, ConfigKey]) -> str:
    names: dict[str, list[str]] = {}
    for key in keys.values():
        accepted = f" (but {code(key.default)})" if key.default else ""
        names.setdefault(key.doc, []).append(code(key.name) + accepted)
    return table(("why", "settings"), [(prose(doc), ", ".join(n)) for doc, n in names.items()])

"""Warns of keys that are spelled differently, such as `7` and `{"id": 7}`, or a UUID in capitals.

Keys are compared as bytes, so a join or a query does not find such a key. `SpellingCheck` compares a
topic's keys with their declared type, `JoinKeys` compares the two sides of a join. Both look only at
the first keys, and warn at most once. `EqualKeys` looks for one decimal or instant in two spellings.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final
from uuid import UUID

from flowlog.schema.annotations import describe
from flowlog.streams.losses import note_loss
from flowlog.streams.operators.rows import LEFT, RIGHT
from flowlog.streams.serdes.key_fields import key_identity
from flowlog.streams.serdes.serde import BYTES, STR, Converted, Serde
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import Topology

from .operators.joins.foreign_key_join import NO_FOREIGN_KEY
from .topology.analysis.join_sides import join_sides
from .topology.graph.topics import Topic

log: Final = logging.getLogger("flowlog.streams.tasks")

SAMPLE: Final = 20
KEYS_MAX: Final = 1_000
"""How many keys of each side of a join are compared."""
KEY_BYTES_MAX: Final = 1_000
FEW: Final = 5
"""So many different keys of one form show how a side spells them."""

_NUMBER: Final = re.compile(r"\+?0*(\d+)(\.0*)?")
_FORMS: Final = {"{": "JSON objects", "[": "JSON arrays", '"': "text in quotes"}
_DIFFERENT: Final = (
    "%s does not match the key %s of %s with the key %s of %s: %s. Joins compare the bytes of keys:"
    " declare the type that is written with key=, and give the other side the same keys, with by="
)


class KeySpellings:
    """All checks of the keys that tasks read. The tasks of a worker share them."""

    def __init__(self, topology: Topology) -> None:
        self._topics = {topic.name: SpellingCheck(topic) for topic in topology.external_topics}
        self._joins: dict[str, list[tuple[JoinKeys, int]]] = {}
        for sub_topology in topology.sub_topologies:
            for join, *sides in join_sides(sub_topology):
                left, right = (
                    " and ".join(source.node.name for source in sources) for sources in sides
                )
                keys = JoinKeys(join.name, left, right)
                for side, sources in enumerate(sides):
                    for source in sources:
                        self._joins.setdefault(source.topic.name, []).append((keys, side))

    def wants(self, topic: str) -> bool:
        """Whether a join still compares the keys of this topic."""
        return any(keys.wants(side) for keys, side in self._joins.get(topic, ()))

    def sample(self, topic: str, keys: Sequence[bytes]) -> None:
        """Give some keys of a topic to its checks."""
        if check := self._topics.get(topic):
            check.sample(keys)
        for join, side in self._joins.get(topic, ()):
            join.add(side, keys)


class SpellingCheck:
    """A check of a topic's first keys against their declared type.

    It warns if they are not encoded as that type would encode them.
    """

    def __init__(self, topic: Topic[Any, Any]) -> None:
        self._topic = topic.name
        self._serde = topic.key_serde or STR
        self._left = (
            0 if self._serde in (STR, BYTES) or isinstance(self._serde, Converted) else SAMPLE
        )

    def sample(self, keys: Iterable[bytes]) -> None:
        """Check some keys, and warn at most once."""
        for key in islice(keys, self._left):
            self._left -= 1
            if problem := self._problem(key):
                self._left = 0
                log.warning(
                    "%s has the key %.80r, %s. Joins and queries compare bytes, so they may miss it",
                    self._topic,
                    key,
                    problem,
                )
                return

    def _problem(self, key: bytes) -> str | None:
        try:
            own = self._serde.encode(self._serde.decode(key))
        except Exception:  # a serde may raise anything on invalid input
            return f"which is not of its key type ({self._serde.name})"
        return None if own == key else f"which the app writes as {own!r:.80}"


def equal_key_checks(topology: Topology) -> dict[str, EqualKeys]:
    """The checks for the topics that lead to state and have a decimal or a datetime in their keys."""
    checks = {}
    for sub_topology in topology.sub_topologies:
        for source in sub_topology.sources:
            serde = source.node.key_serde or STR
            if serde.format in ("json", "text") and leads_to_state(source.node):
                kinds = {part.kind for part in describe(serde.type).walk()}
                if kinds & {"decimal", "datetime"}:
                    checks[source.topic.name] = EqualKeys(source.topic.name, serde)
    return checks


class EqualKeys:
    """A check for equal keys with different bytes in a topic, such as 10.5 and 10.50.

    It looks at all of the first records, and then at one of each batch.
    """

    def __init__(self, topic: str, serde: Serde[Any]) -> None:
        self._topic = topic
        self._decode = serde.decode
        self._sampled_count = 0
        self._spellings: dict[Hashable, bytes] = {}
        self._has_reported = False

    def sample(self, messages: Sequence[Any]) -> None:
        """Check the keys of a batch, and report at most once."""
        if len(self._spellings) > 10 * KEYS_MAX:
            self._spellings.clear()
        for message in messages[: max(1, KEYS_MAX - self._sampled_count)]:
            self._sampled_count += 1
            if not self._has_reported and (key := message.key()) is not None:
                self._add(key)

    def _add(self, key: bytes) -> None:
        try:
            first = self._spellings.setdefault(key_identity(self._decode(key), by_value=True), key)
        except Exception:  # A serde may raise anything on invalid input.
            return
        if first != key:
            self._has_reported = True
            note_loss("keys")
            log.error(
                "%s has the keys %s and %s, which are equal, but get different rows and do not join."
                " Normalize them, as with quantize() or astimezone(UTC), and rebuild their tables",
                self._topic,
                _shown(first),
                _shown(key),
            )


class JoinKeys:
    """A check that compares the first keys of a join's two sides, until it has seen one on both."""

    def __init__(self, join: str, left: str, right: str) -> None:
        """The arguments are names, for the warning."""
        self._join = join
        self._names = (left, right)
        self._is_done = False
        self._keys: tuple[set[bytes], set[bytes]] = set(), set()
        self._by_meaning: tuple[dict[str, bytes], dict[str, bytes]] = {}, {}
        self._by_form: tuple[dict[str, bytes], dict[str, bytes]] = {}, {}

    def wants(self, side: int) -> bool:
        """Whether more keys of a side would be looked at."""
        return not self._is_done and len(self._keys[side]) < KEYS_MAX

    def add(self, side: int, keys: Iterable[bytes]) -> None:
        """Compare some keys of one side with those of the other."""
        if not self.wants(side):
            return
        known = self._keys[side]
        meanings = []
        for key in keys:
            if key not in known and not key.startswith(NO_FOREIGN_KEY):
                known.add(key := key[:KEY_BYTES_MAX])
                form, meaning = read_key(key)
                self._by_form[side].setdefault(form, key)
                self._by_meaning[side].setdefault(meaning, key)
                meanings.append(meaning)
        if meanings:
            self._is_done = not known.isdisjoint(self._keys[1 - side]) or self._warn(meanings)

    def _warn(self, meanings: Iterable[str]) -> bool:
        """Warn if the sides spell their keys differently. Return whether they do."""
        left, right = self._by_meaning
        same = next((meaning for meaning in meanings if meaning in left and meaning in right), None)
        if same is not None:
            keys = (left[same], right[same])
            reason = "they are spelled differently"
            if _is_surely_one_key(*keys):
                note_loss("keys")
        elif min(map(len, self._keys)) >= FEW and self._by_form[0].keys().isdisjoint(
            self._by_form[1]
        ):
            # The samples of large topics rarely have a key in common.
            (left_form, left_key), (right_form, right_key) = (
                min(forms.items()) for forms in self._by_form
            )
            keys = (left_key, right_key)
            reason = f"one side has {left_form}, the other {right_form}"
        else:
            return False
        left_name, right_name = self._names
        log.warning(
            _DIFFERENT, self._join, _shown(keys[0]), left_name, _shown(keys[1]), right_name, reason
        )
        return True


class MissedKeys:
    """A check of the lookups that miss in a global table.

    It warns if they miss because their keys are spelled differently.
    """

    def __init__(self, step: str, table: str) -> None:
        self._keys = JoinKeys(step, "a record", table)
        self._left = KEYS_MAX

    def add(self, key: bytes, rows: Mapping[bytes, bytes]) -> None:
        """Note that a key was not found among these rows."""
        if self._left and rows:
            if self._left % (KEYS_MAX // 10) == 0:  # The table may have grown.
                self._keys.add(RIGHT, list(islice(rows, KEYS_MAX)))
            self._left -= 1
            self._keys.add(LEFT, (key,))


def read_key(key: bytes) -> tuple[str, str]:
    """The form in which a key is written, and a text that its other spellings have too."""
    text = key.decode(errors="replace").strip()
    if "\ufffd" in text or not text.isprintable() or key[:1] == b"\0":
        if len(key) == 16:
            return "binary keys", UUID(bytes=key).hex
        return "binary keys", str(int.from_bytes(key, signed=True)) if len(key) <= 8 else repr(key)
    form = "plain text"
    if text[:1] in _FORMS:
        with suppress(ValueError, RecursionError):
            # At once: a text that is not JSON keeps its form.
            form, text = _FORMS[text[0]], _content(json.loads(text)).strip()
    with suppress(ValueError):
        return form, UUID(text).hex
    number = _NUMBER.fullmatch(text)
    return form, number[1] if number else text.casefold()


def _is_surely_one_key(left: bytes, right: bytes) -> bool:
    """Whether two keys of the same meaning differ by mistake. "a" and "A", or "7" and "007", may not."""
    form, meaning = read_key(left)
    is_uuid = re.fullmatch("[0-9a-f]{32}", meaning) is not None
    return is_uuid or form != read_key(right)[0]


def _content(value: Any) -> str:
    """A JSON value as text, without wrappers such as {"id": ...} or Kafka Connect's envelope."""
    if isinstance(value, dict) and value.keys() == {"schema", "payload"}:
        return _content(value["payload"])
    if isinstance(value, dict | list) and len(value) == 1:
        return _content(*(value.values() if isinstance(value, dict) else value))
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _shown(key: bytes) -> str:
    return repr(key[:80]).removeprefix("b")

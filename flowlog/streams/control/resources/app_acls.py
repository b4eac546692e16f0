"""The ACLs that an app's workers need, also for resets and rebuilds, and those for its readers."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import TYPE_CHECKING, Final

from flowlog.acls import WILDCARD, Acl, Operation, Pattern, Permission, Resource
from flowlog.streams.topology.graph.names import changelog_topic, dlq_topic, replay_topic

if TYPE_CHECKING:
    from flowlog.streams.topology.topology import Topology

_PLAIN_START: Final = re.compile(r"\^?((?:(?:[A-Za-z0-9_-]|\\[._-])(?![*?{]))*)")
"""The characters at the start of a regular expression that stand for themselves, exactly once."""


def app_acls(
    app: str,
    *,
    principal: str,
    host: str,
    topics: Iterable[str] = (),
    read_prefixes: Iterable[str] = (),
    existing_topics: Container[str] = (),
    rewritten: Container[str] = (),
) -> list[Acl]:
    """The entries for every version of the app of this name.

    Args:
        topics: those that the app names. Any of them may be the target of `ctx.send`.
        read_prefixes: the starts of the names of topics that it reads through patterns.
        existing_topics: the app need not create these.
        rewritten: the topics from which `flowlog app forget` removes records.
    """
    own = f"{app}-", f"{app}."
    grants = [
        *((Resource.TOPIC, prefix, Pattern.PREFIXED, Operation.ALL) for prefix in own),
        (Resource.GROUP, app, Pattern.LITERAL, Operation.ALL),
        (Resource.GROUP, f"{app}.", Pattern.PREFIXED, Operation.ALL),
        *((Resource.TRANSACTIONAL_ID, prefix, Pattern.PREFIXED, Operation.ALL) for prefix in own),
    ]
    reading = Operation.READ, Operation.DESCRIBE_CONFIGS
    for topic in topics:
        if not topic.startswith(own):
            creating = () if topic in existing_topics else (Operation.CREATE,)
            trimming = (Operation.DELETE, Operation.ALTER_CONFIGS) if topic in rewritten else ()
            operations = *reading, Operation.WRITE, *creating, *trimming
            grants += (
                (Resource.TOPIC, topic, Pattern.LITERAL, operation) for operation in operations
            )
    for prefix in read_prefixes:
        grants += ((Resource.TOPIC, prefix, Pattern.PREFIXED, operation) for operation in reading)
    return sorted(
        {
            Acl(resource, name, pattern, principal, host, operation, Permission.ALLOW)
            for resource, name, pattern, operation in grants
        }
    )


def table_acls(
    app: str, tables: Iterable[str], *, principal: str, inputs: Iterable[str]
) -> list[Acl]:
    """The entries to read these tables in every version of the app; see `activity.rights`."""
    rights = [(changelog_topic(app, table), Operation.READ) for table in tables]
    return _reader_acls(app, rights, principal, inputs)


def letter_acls(
    app: str, topics: Iterable[str], *, principal: str, inputs: Iterable[str], may_replay: bool
) -> list[Acl]:
    """The entries for the dead letters in `APP-dlq` and in `topics`."""
    log = replay_topic(app)
    rights = [(topic, Operation.READ) for topic in (dlq_topic(app), log, *topics)]
    if may_replay:
        rights += (log, Operation.WRITE), (log, Operation.CREATE)
    return _reader_acls(app, rights, principal, inputs)


def _reader_acls(
    app: str, rights: Iterable[tuple[str, Operation]], principal: str, inputs: Iterable[str]
) -> list[Acl]:
    """The rights on topics, and what it takes to find the live version and its workers.

    A worker's address is in the group's commits for the `inputs`.
    """
    own = f"{app}-", f"{app}."
    others = [topic for topic in inputs if not topic.startswith(own)]
    grants = {
        *((Resource.TOPIC, topic, Pattern.LITERAL, operation) for topic, operation in rights),
        (Resource.TOPIC, f"{app}.versions", Pattern.LITERAL, Operation.READ),
        *((Resource.TOPIC, topic, Pattern.LITERAL, Operation.DESCRIBE) for topic in others),
        *((Resource.TOPIC, prefix, Pattern.PREFIXED, Operation.DESCRIBE) for prefix in own),
        (Resource.GROUP, app, Pattern.LITERAL, Operation.DESCRIBE),
        (Resource.GROUP, f"{app}.", Pattern.PREFIXED, Operation.DESCRIBE),
    }
    return sorted(
        Acl(resource, name, pattern, principal, WILDCARD, operation, Permission.ALLOW)
        for resource, name, pattern, operation in grants
    )


def named_topics(topology: Topology) -> set[str]:
    return {topic.name for topic in topology.external_topics} | topology.dead_letter_topics


def rewritten_topics(topology: Topology) -> set[str]:
    """The topics that have only dead letters or late records."""
    from flowlog.streams.topology.upkeep.key_lineage import late_writers, topics_in_use

    return {*topology.dead_letter_topics, *late_writers(topology)} - topics_in_use(topology)


def covering_prefix(regex: re.Pattern[str]) -> str | None:
    """The prefix that matches the same names as `regex`; None if there is none.

    A prefix that matched more would grant more than the app needs.
    """
    start = _PLAIN_START.match(regex.pattern)
    assert start is not None
    is_exact = regex.pattern[start.end() :] in (".*", ".+", ".*$", ".+$")
    has_flags = regex.flags & (re.IGNORECASE | re.VERBOSE)
    return start[1].replace("\\", "") if start[1] and is_exact and not has_flags else None

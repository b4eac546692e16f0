"""Schema registry server: decides who may see or change a subject.

Subjects have no ACLs of their own: they follow those of their topics.

A right on the registry's own topic counts for every subject.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from flowlog.acls import Operation, Resource
from flowlog.client.access.people import UNRESTRICTED, Actor, NeededRight
from flowlog.registry.schemas import Resolved

from .state import State
from .store import TOPIC, Store


def topic_of(subject: str) -> str:
    """`orders-key` and `orders-value` follow `orders`. Any other subject follows its own name."""
    return re.sub(r"(?<=.)-(key|value)\Z", "", subject)


def subject_right(operation: Operation, subject: str | None) -> NeededRight:
    """The right that an operation on a subject needs. None stands for the whole registry."""
    topic = TOPIC if subject is None else topic_of(subject)
    return NeededRight(operation, Resource.TOPIC, topic, alternatives=(TOPIC,))


def visible_subjects(actor: Actor, store: Store, among: Collection[str] | None = None) -> set[str]:
    """The subjects whose schemas the actor may see. It blocks; do not call it within `store.read`.

    These are the subjects of the topics that the actor may read or write, and the subjects that
    their schemas refer to.
    """
    wanted = set(store.read(lambda state: list(state.subjects)) if among is None else among)
    if (visible := of_own_topics(actor, wanted)) == wanted:
        return wanted
    referred = store.read(_references)
    reached = of_own_topics(actor, referred)
    while more := {to for subject in reached for to in referred.get(subject, ())} - reached:
        reached |= more
    visible |= reached & wanted
    return (
        wanted if visible == wanted or actor.has(subject_right(Operation.READ, None)) else visible
    )


def may_see_schema(actor: Actor, store: Store, schema_id: int) -> bool:
    """Whether a visible subject has the schema. Anyone may learn that an id is not in use."""
    if actor is UNRESTRICTED:
        return True
    owners = store.read(
        lambda s: {
            version.subject for version in s.all_versions(deleted=True) if version.id == schema_id
        }
    )
    return not owners or bool(visible_subjects(actor, store, owners))


def visible_schema(actor: Actor, store: Store, schema_id: int) -> Resolved:
    """As `Store.schema`. A hidden schema counts as missing."""
    schema = store.schema(schema_id)
    if not may_see_schema(actor, store, schema_id):
        raise ValueError(f"the ACLs hide schema {schema_id}")
    return schema


def of_own_topics(actor: Actor, subjects: Collection[str]) -> set[str]:
    topics = set(map(topic_of, subjects))
    used = actor.allowed(Operation.READ, Resource.TOPIC, topics)
    used |= actor.allowed(Operation.WRITE, Resource.TOPIC, topics)
    return {subject for subject in subjects if topic_of(subject) in used}


def _references(state: State) -> dict[str, set[str]]:
    found: dict[str, set[str]] = {}
    for version in state.all_versions(deleted=True):
        for reference in version.references:
            found.setdefault(version.subject, set()).add(reference.subject)
    return found

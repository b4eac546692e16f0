"""Tiered storage: establishes which cluster may write and delete under a prefix of the store.

An object named `owner` records it, so that two clusters never delete each other's segments. All
functions here block.
"""

from __future__ import annotations

from typing import Final
from uuid import uuid4

from msgspec import Struct

from flowlog.base.object_store import ObjectStore, ObjectStoreError

from .head import TOPICS
from .segment_objects import DamagedObjectError, seal, unseal

OWNER: Final = "owner"


class Owner(Struct, frozen=True):
    """The record in the store that names the cluster to which the prefix belongs."""

    cluster_id: str
    store_id: str
    """Drawn when the prefix is claimed. A copy of the prefix has the same id."""
    generation: int = 0
    """Counts takeovers. It outranks leader epochs, which a recovered cluster may repeat."""


class ForeignStoreError(ObjectStoreError):
    """The error raised when the store's prefix does not belong to this cluster."""


def check_owner(
    store: ObjectStore, cluster_id: str, *, may_claim: bool, store_id: str | None = None
) -> Owner:
    """Raise ObjectStoreError unless the prefix is this cluster's, or is unused and can be claimed.

    `store_id`: of the store that the cluster's tiered topics use, if that is decided.
    """
    content = store.read_durable(OWNER)
    if content is None:
        is_used = bool(store.sizes(TOPICS))
        owner = Owner(cluster_id, uuid4().hex)
        if may_claim and not (is_used or store_id) and store.create(OWNER, seal(owner)):
            return owner
        if (content := store.read_durable(OWNER)) is None:  # Or another broker was quicker.
            if is_used:
                raise DamagedObjectError(store, OWNER, "is missing")
            if may_claim:
                raise _other_store(store)
            raise ForeignStoreError(
                f"{store.name} is empty, but this broker has records in remote storage",
                hint="mount that store, or start with the same --remote-storage as before",
            )
    owner = unseal(store, OWNER, content, Owner)
    if owner.cluster_id != cluster_id:
        raise _foreign(store, owner, cluster_id)
    if store_id not in (None, owner.store_id):
        raise _other_store(store)
    return owner


def take_over(store: ObjectStore, *, old_cluster_id: str, new_cluster_id: str) -> None:
    """Give the prefix to a recovered cluster. It may be repeated. Raises ObjectStoreError."""
    while (found := store.read_versioned(OWNER)) is not None:
        owner = unseal(store, OWNER, found[0], Owner)
        if owner.cluster_id == new_cluster_id:
            return
        if owner.cluster_id != old_cluster_id:
            raise _foreign(store, owner, old_cluster_id)
        successor = Owner(new_cluster_id, owner.store_id, owner.generation + 1)
        store.replace(OWNER, seal(successor), found[1])
    raise DamagedObjectError(store, OWNER, "is missing")


def _other_store(store: ObjectStore) -> ObjectStoreError:
    """The error for a store that is not the one that this cluster uses.

    This does not stop a start, because a folder that is not mounted yet looks the same.
    """
    return ObjectStoreError(
        f"{store.name} is not the store that this cluster's tiered topics use",
        hint="give all brokers the same --remote-storage, and mount it if it is a folder. If that"
        " store is lost, turn tiering off for all topics until the cluster is healthy",
    )


def _foreign(store: ObjectStore, owner: Owner, cluster_id: str) -> ForeignStoreError:
    return ForeignStoreError(
        f"{store.name} belongs to cluster {owner.cluster_id}, but this is cluster {cluster_id}",
        hint="give each cluster a prefix of its own in --remote-storage",
        is_lasting=True,
    )

"""Moves the definition of an app from the commits of b95a1ce7 into the definition log.

Each of these commits has the part of its own task. The log gets the sum of the parts, and then the commits get
its id and the format number 2.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import sha256

import msgspec

from flowlog.client.offsets import Partition

from .stored_app import Json, StoredApp


class _Commit(msgspec.Struct):
    """The fields in which a commit describes its task. A long commit lacks some of them.

    forms: in the order of the stores.
    fingerprints: each is a checksum of a topic's name, and the start of that topic's id.
    """

    number: int = msgspec.field(name="n")
    format: int = msgspec.field(default=0, name="flowlog")
    stores: tuple[str, ...] = msgspec.field(default=(), name="s")
    forms: tuple[str, ...] = msgspec.field(default=(), name="f")
    wiring: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict, name="c")
    code: dict[str, str] = msgspec.field(default_factory=dict, name="k")
    fingerprints: tuple[str, ...] = msgspec.field(default=(), name="y")


def run(app: StoredApp) -> None:
    found = list(_unnumbered_commits(app))
    definition = _sum_of(commit for *_, commit in found)
    if definition["stores"] or definition["topics"]:
        _log(app, definition)
    commits = {}
    for part, offset, metadata, commit in found:
        fields = msgspec.json.decode(metadata) | {"flowlog": 2}
        fields |= {"df": definition["id"]} if commit.forms or commit.fingerprints else {}
        kept = {name: value for name, value in fields.items() if name not in {*"fcky"}}
        commits[part] = offset, msgspec.json.encode(kept).decode()
    app.set_commits(commits)


def _unnumbered_commits(app: StoredApp) -> Iterator[tuple[Partition, int, str, _Commit]]:
    for entry in app.admin.commits(app.name):
        try:
            commit = msgspec.json.decode(metadata := entry.metadata or "", type=_Commit)
        except msgspec.DecodeError:  # It is compressed, or another program's.
            continue
        if not commit.format:
            yield Partition(entry.topic, entry.partition), entry.offset, metadata, commit


def _sum_of(commits: Iterable[_Commit]) -> Json:
    """Each store and topic as of the last commit that describes it."""
    stores = {}
    topics: dict[str, str] = {}
    for commit in sorted(commits, key=lambda commit: commit.number):
        for name, form in zip(commit.stores, commit.forms, strict=False):
            wiring = commit.wiring.get(name, ())
            stores[name] = {"form": form, "wiring": wiring, "code": commit.code.get(name, "")}
        topics |= {text[:8]: text[8:] for text in commit.fingerprints if text[8:]}
    digest = sha256(msgspec.json.encode([stores, topics], order="sorted")).hexdigest()
    return {"stores": stores, "topics": topics, "id": f"{digest[:12]}.{digest[12:24]}"}


def _log(app: StoredApp, definition: Json) -> None:
    """If a later release has run beside b95a1ce7, its definition stays the last."""
    entries = [entry for _, entry in app.log_entries()]
    others = [entry for entry in entries if entry.get("id") not in (None, definition["id"])]
    for entry in definition, *others[-1:]:
        app.append_definition(entry)

"""Web console API: the subjects of the schema registry, and their versions."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Any

from msgspec import Meta, structs

from flowlog.acls import Operation
from flowlog.client.access.people import DeniedError
from flowlog.errors import FlowlogError
from flowlog.registry.browsing import LATEST, open_subjects
from flowlog.registry.errors import Refusal, RefusedError
from flowlog.registry.schemas import ID_MAX
from flowlog.registry.server.rights import subject_right

from ..context import Context
from ..endpoints import Count, Limit, Name, paged
from .apps import THREADS


def list_subjects(
    context: Context, search: str = "", offset: Count = 0, limit: Limit = 50
) -> dict[str, Any]:
    """Each row has the subject's latest version, or the `problem` that hides it."""

    def row(name: str) -> dict[str, Any]:
        try:
            latest = registry.version(name, LATEST)
        except FlowlogError as error:
            return {"name": name, "problem": str(error)}
        return {"name": name, "type": latest.type, "version": latest.version, "id": latest.id}

    with (
        open_subjects(context.cluster, context.port_schemas) as registry,
        ThreadPoolExecutor(THREADS, "flowlog-console") as pool,
    ):
        names = [name for name in registry.subjects() if search.casefold() in name.casefold()]
        shown, page = paged(sorted(registry.visible(context.actor, names)), offset, limit)
        return {"subjects": list(pool.map(row, shown)), **page}


def show_subject(
    context: Context, name: Name, version: Annotated[int, Meta(ge=1, le=ID_MAX)] | None = None
) -> dict[str, Any]:
    """One version, by default the latest, and the numbers of all."""
    with open_subjects(context.cluster, context.port_schemas) as registry:
        if not registry.visible(context.actor, [name]):
            raise DeniedError(context.actor.name, subject_right(Operation.READ, name))
        try:
            shown = registry.version(name, version or LATEST)
            numbers = registry.versions(name)
        except RefusedError as error:
            if error.number in (Refusal.SUBJECT_NOT_FOUND, Refusal.VERSION_NOT_FOUND):
                raise FlowlogError(str(error), code="NOT_FOUND") from None
            raise
        return {**structs.asdict(shown), "versions": numbers, "compatibility": registry.level(name)}

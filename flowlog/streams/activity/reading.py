"""Monitoring: finds a cluster's apps and workers, and fetches their reports. All of it blocks.

A worker's address is in the metadata of its commits.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import msgspec

from flowlog.client.access.people import UNRESTRICTED, Actor
from flowlog.client.errors import ClientError
from flowlog.client.groups import GroupMember
from flowlog.config.sections import HttpSettings
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.connectors import is_connector_group
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.web.client import AccessError, open_request

from .connector_status import worker_of
from .report import PATH, WorkerReport
from .rights import report_for
from .summary import AppActivity, WorkerActivity, summarize

TIMEOUT_S: Final = 2.0
THREADS: Final = 16
REPORT_BYTES_MAX: Final = 16 << 20
_OWN_COMMIT: Final = '{"flowlog":'
_NO_HTTP: Final = "it runs without an HTTP port"


def read_apps(admin: Admin) -> list[AppActivity]:
    """All apps that have run on the cluster, by name.

    Raises:
        ClientError: the cluster does not respond.
    """
    return [read_app(admin, app) for app in find_apps(admin)]


def find_apps(admin: Admin) -> list[str]:
    """The groups in which a worker has committed, and the apps whose connectors run.

    This takes one request for each group.
    """

    def is_app(group: str) -> bool:
        entries = admin.commits(group)
        return any((entry.metadata or "").startswith(_OWN_COMMIT) for entry in entries)

    groups = admin.group_names()
    return list(dict.fromkeys([*filter(is_app, groups), *connector_workers(admin, groups)]))


def connector_workers(admin: Admin, groups: Iterable[str], app: str = "") -> dict[str, set[str]]:
    """By app, the addresses of the workers that have connectors. With `app`, it asks only its groups."""
    addresses: dict[str, set[str]] = {}
    for group in groups:
        if is_connector_group(group) and group.startswith(name_and_version(app).name):
            for member in admin.members(group):
                if worker := worker_of(member.client_id):
                    addresses.setdefault(worker[0], set()).add(worker[1])
    return addresses


def waiting_count(positions: Mapping[TopicPart, TaskPosition]) -> int:
    """How many records these commits have passed that still wait for calls. No lag counts them."""
    return sum(
        calls.count
        for (topic, _), position in positions.items()
        for calls in position.calls_of([topic]).values()
        if calls.has_records
    )


def waiting_steps(positions: Mapping[TopicPart, TaskPosition]) -> list[str]:
    """The steps in which the records of `waiting_count` wait."""
    return sorted(
        {
            step
            for (topic, _), position in positions.items()
            for step, calls in position.calls_of([topic]).items()
            if calls.has_records
        }
    )


def other_addresses(
    admin: Admin, app: str, members: Collection[GroupMember], positions: Iterable[TaskPosition]
) -> Collection[str]:
    """The addresses of the app's connectors, if its commits do not name every worker."""
    if members and {member.member_id for member in members} <= {
        position.member for position in positions
    }:
        return ()
    try:
        groups = admin.group_names()
        return connector_workers(admin, groups, app).get(app, ())
    except ClientError:  # The list needs every broker; the rest of a reading does not.
        return ()


def read_app(admin: Admin, app: str, before: AppActivity | None = None) -> AppActivity:
    """One app, by its application id. Rates cover the time since `before`; a few seconds are best.

    Raises:
        ClientError: the cluster does not respond.
    """
    members = admin.members(app)
    positions = admin.positions(app).values() if members else ()
    addresses = other_addresses(admin, app, members, positions)
    return activity_of(app, members, positions, before, addresses, access=admin.settings.http)


def activity_of(
    app: str,
    members: Iterable[GroupMember],
    positions: Collection[TaskPosition],
    before: AppActivity | None = None,
    others: Collection[str] = (),
    *,
    access: HttpSettings,
    candidates: Iterable[str] = (),
    actor: Actor = UNRESTRICTED,
) -> AppActivity:
    """Like `read_app`, given the group's members and commits.

    Args:
        others: see `other_addresses`.
        candidates: more addresses to ask, which may be those of other apps.
        actor: whom it is for; see `report_for`.
    """
    addresses = sorted({*others, *candidates, *(position.owner for position in positions)} - {""})
    with ThreadPoolExecutor(THREADS, "flowlog-activity") as pool:
        answers = dict(
            zip(addresses, pool.map(partial(read_worker, access, app), addresses), strict=True)
        )
    for address, answer in answers.items():
        if isinstance(answer, WorkerReport):
            answers[address] = report_for(actor, answer)
    workers = [_worker(member, positions, answers) for member in members]
    return summarize(app, workers or list(_outside_group(others, answers)), before)


def _outside_group(
    others: Collection[str], answers: Mapping[str, WorkerReport | str]
) -> Iterator[WorkerActivity]:
    """The workers of an app without steps, which has no group. Those without a port count as one."""
    for address, answer in answers.items():
        if isinstance(answer, WorkerReport) and answer.connectors:
            yield WorkerActivity("", "", address, "ok", report=answer)
        elif isinstance(answer, str) and address in others:
            yield WorkerActivity("", "", address, "unreachable", answer)
    if "" in others:
        yield WorkerActivity("", "", "", "no_http", _NO_HTTP)


def read_worker(access: HttpSettings, app: str, address: str) -> WorkerReport | str:
    """The report of the worker at HOST:PORT, or why there is none."""
    try:
        with open_request(access, address, "GET", PATH, timeout_s=TIMEOUT_S) as response:
            status = response.status
            body = response.read(REPORT_BYTES_MAX)
    except AccessError as error:
        return str(error)
    except OSError as error:
        return f"{address} does not respond: {error}"
    if status != 200:
        return f"{address} answers with status {status}"
    try:
        report = msgspec.json.decode(body, type=WorkerReport)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return f"{address} is not a flowlog worker"
    return report if report.app == app else f"{address} is a worker of another app"


def _worker(
    member: GroupMember,
    positions: Collection[TaskPosition],
    answers: Mapping[str, WorkerReport | str],
) -> WorkerActivity:
    """Match a member of the group with its report.

    A worker that has not committed yet is found if it has the address of an earlier one.
    """
    activity_at = partial(WorkerActivity, member.member_id, member.host)
    for address, answer in answers.items():
        if isinstance(answer, WorkerReport) and answer.member_id == member.member_id:
            return activity_at(address, "ok", report=answer)
    address_of_commits = next(
        (position.owner for position in positions if position.member == member.member_id), None
    )
    if address_of_commits is None:
        why = "has committed nothing yet" if member.partitions else "has no tasks"
        return activity_at("", "unknown", f"it {why}, so its address is not known")
    if not address_of_commits:
        return activity_at("", "no_http", _NO_HTTP)
    answer = answers[address_of_commits]
    problem = answer if isinstance(answer, str) else f"another worker has {address_of_commits}"
    return activity_at(address_of_commits, "unreachable", problem)

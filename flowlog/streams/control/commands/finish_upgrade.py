"""`flowlog app finish-upgrade`: the user declares that no worker of an earlier release will return.

Upgraded workers then stop waiting, and begin to write formats that such a worker cannot read.
"""

from __future__ import annotations

from flowlog.errors import ConfigError
from flowlog.streams import formats
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import application_id, name_and_version


def finish_upgrade(admin: Admin, app: str) -> None:
    """End the wait of `runtime/format_gate` for the live version. Its workers may run meanwhile.

    Raises:
        ConfigError: the app has never run.
        StateError: a task's last commit is by an earlier release.
    """
    name = name_and_version(app).name
    log = VersionLog(admin, name, refuses_hidden=True)
    live = application_id(name, log.refresh().live)
    if not (all_positions := admin.positions(live)):
        raise ConfigError(f"{live} has no commits", hint="check the name of the app")
    # The commits of a topic that the app no longer reads stay as they are.
    topics = {part.topic for member in admin.members(live) for part in member.partitions}
    positions = {
        part: position
        for part, position in all_positions.items()
        if not topics or part[0] in topics
    }
    for (topic, number), position in positions.items():
        if position.newest_readable < formats.NEWEST_FORMAT:
            raise StateError(
                f"a worker of an earlier release, or one with FLOWLOG_OLD_LAYOUTS, has made the last"
                f" commit of {topic}-{number}{position.owner and f', at {position.owner}'}",
                code="OLD_WORKERS_RUN",
                hint="replace all such workers, and wait until the new ones are ready",
            )
    upgraded_ms = max((position.upgraded_ms for position in positions.values()), default=0)
    if upgraded_ms > log.finished_upgrade_ms:
        log.append(Versions(finished_upgrade_ms=upgraded_ms))

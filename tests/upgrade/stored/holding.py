"""Makes a worker of a release leave the topics unread that its file `held` names. It goes on committing."""

from pathlib import Path

from flowlog.streams.runtime.version_guard import VersionGuard


def is_held(name):
    return name in Path("held").read_text().split()


def admit(guard, polled, has_task):
    return guard._held.admit(polled, lambda part: 0 if is_held(part[0]) else None, has_task)


VersionGuard.admit = admit

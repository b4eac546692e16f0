"""The ACL permissions that a client's request needs, and the commands that grant them."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import Final, Literal

ANY_USER: Final = "USER"
"""Stands in a command until a caller that knows the user's name puts that in."""

Kind = Literal["topic", "group", "transactional-id", "cluster"]


@dataclass(frozen=True, slots=True)
class Permission:
    """An operation by its Kafka name, such as DescribeConfigs, on one resource."""

    operation: str
    kind: Kind
    name: str = ""
    """Empty for the cluster, and for a topic that the broker's denial does not name."""

    def __str__(self) -> str:
        if self.kind == "cluster":
            return f"{self.operation} on the cluster"
        kind = self.kind.replace("-", " ")
        resource = f"{kind} {self.name!r}" if self.name else f"one of the {kind}s involved"
        return f"{self.operation} on {resource}"

    @property
    def command(self) -> str:
        name = shlex.quote(self.name or self.kind.upper())
        resource = "--cluster" if self.kind == "cluster" else f"--{self.kind} {name}"
        return f"flowlog acl add --user {ANY_USER} --operation {self.operation} {resource}"


def grant_app_command(user: str) -> str:
    return for_user(f"flowlog acl grant-app APP --user {ANY_USER}", user)


def for_user(command: str, user: str) -> str:
    """The command with this user's name; unchanged if that is not known."""
    before, found, after = f"{command} ".partition(f" --user {ANY_USER} ")
    return f"{before} --user {shlex.quote(user)} {after}".rstrip() if found and user else command

"""The broker's settings for access control."""

from __future__ import annotations

from typing import Final

from .keys import ConfigKey, ConfigType

STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

ACL_KEYS: Final = (
    ConfigKey(
        "authorizer.class.name",
        ConfigType.STRING,
        "",
        f"`{STANDARD_AUTHORIZER}`, or `StandardAuthorizer` for short, enforces ACLs. "
        "If empty, every client may do everything.",
        pattern=r"((org\.apache\.kafka\.metadata\.authorizer\.)?StandardAuthorizer)?",
    ),
    ConfigKey(
        "super.users",
        ConfigType.STRING,
        "",
        "Principals that no ACL restricts, separated by semicolons: `User:admin;User:broker`. "
        "In a cluster, it must include the brokers.",
        pattern=r"([^;:]+:[^;]+|\s*)(;([^;:]+:[^;]+|\s*))*",
    ),
    ConfigKey(
        "allow.everyone.if.no.acl.found",
        ConfigType.BOOLEAN,
        "false",
        "Whether a resource without any ACL is open to everyone, not only to super users.",
    ),
)

"""The settings by which libpq and a PostgreSQL server each notice that the other's host is silent.

Source: PostgreSQL's manual, "Parameter Key Words" of libpq and "TCP Settings" of the server.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from flowlog.base import keepalive

CONNECT_TIMEOUT_S: Final = 10
"""For each address of each host, up to the end of the login."""
_USER_TIMEOUT_FROM: Final = 120_000


def client_settings(given: Mapping[str, str]) -> dict[str, str]:
    """libpq's settings that a URL with the options `given` lacks.

    On Linux the user timeout overrides the count of probes, so it follows the URL's keepalives.
    """
    defaults = _keepalives()
    idle_s, interval_s, count = (
        int(text) if (text := given.get(name, "")).isdecimal() and int(text) else default
        for name, default in defaults.items()
    )
    defaults["tcp_user_timeout"] = min((idle_s + interval_s * count) * 1000, 2**31 - 1)
    defaults["connect_timeout"] = CONNECT_TIMEOUT_S
    return {name: str(value) for name, value in defaults.items() if name not in given}


def server_statements(given: Mapping[str, str], server_version: int, *, is_local: bool) -> str:
    """The statements after which the server ends the session of a host that has vanished.

    That frees the session's locks and its replication slot. They are not parameters of the login,
    because PgBouncer refuses those. What the URL sets in `options` is left as it is.

    `is_local`: they last only for the transaction, after which a pool may pass the session on.
    """
    values = {f"tcp_{name}": value for name, value in _keepalives().items()}
    if server_version >= _USER_TIMEOUT_FROM:
        values["tcp_user_timeout"] = keepalive.silence_s() * 1000
    own = given.get("options", "").replace("-", "_")
    command = "SET LOCAL" if is_local else "SET"
    return "".join(
        f"{command} {name} = {value};" for name, value in values.items() if name not in own
    )


def _keepalives() -> dict[str, int]:
    return {
        "keepalives_idle": keepalive.IDLE_S,
        "keepalives_interval": keepalive.INTERVAL_S,
        "keepalives_count": keepalive.PROBE_COUNT,
    }

"""The login that a worker's HTTP port asks for, if the worker has one to the cluster."""

from base64 import b64encode
from collections.abc import Mapping


def login_headers(properties: Mapping[str, str]) -> dict[str, str]:
    """The header with the user and password of these client properties; none if they have no user."""
    if not (user := properties.get("sasl.username")):
        return {}
    login = b64encode(f"{user}:{properties['sasl.password']}".encode()).decode()
    return {"Authorization": f"Basic {login}"}

"""Iceberg sink: opens a catalog so that its waits have deadlines. pyiceberg sets none.

A commit that times out may still take effect. The next writer then finds its offset in the table.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from concurrent.futures import wait
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

from pyiceberg.catalog import CatalogType, infer_catalog_type, load_catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.rest.auth import AuthManagerAdapter
from pyiceberg.utils.config import Config, merge_config

from flowlog.base import keepalive
from flowlog.base.background import in_background
from flowlog.io.databases.postgres_keepalive import client_settings

CONNECT_TIMEOUT_S: Final = 10
ANSWER_TIMEOUT_S: Final = 60
"""For each wait for a part of an answer. A host that is silent is noticed sooner, by `keepalive`."""

_WITH_LIBPQ: Final = ("postgresql", "postgresql+psycopg", "postgresql+psycopg2")
_WITH_PYMYSQL: Final = ("mysql+pymysql", "mariadb+pymysql")


def open_catalog(name: str, properties: Mapping[str, str]) -> Any:
    """Like pyiceberg's `load_catalog`."""
    settings = merge_config(Config().get_catalog_config(name) or {}, dict(properties))
    uri = settings.get("uri")
    if not uri or not isinstance(uri, str) or "py-catalog-impl" in properties:
        return load_catalog(name, **properties)
    kind = settings.get("type") or infer_catalog_type(name, settings)
    if kind is CatalogType.REST or str(kind).lower() == "rest":
        return _RestCatalog(name, **settings)
    return load_catalog(name, **{**properties, "uri": with_timeouts(uri)})


def with_timeouts(uri: str) -> str:
    """A SQL catalog's URI with those of its driver's timeouts that it lacks."""
    scheme = uri.partition("://")[0]
    _, separator, query = uri.rpartition("@")[2].partition("?")
    given = dict(parse_qsl(query))
    if scheme in _WITH_LIBPQ:
        added = client_settings(given)
    elif scheme in _WITH_PYMYSQL:
        names = "read_timeout", "write_timeout"
        added = {name: str(ANSWER_TIMEOUT_S) for name in names if name not in given}
    else:
        return uri
    return f"{uri}{'&' if separator else '?'}{urlencode(added)}" if added else uri


class _RestCatalog(RestCatalog):  # type: ignore[misc]  # mypy sees this base as Any
    """A REST catalog whose requests have timeouts. It overrides two private methods."""

    def _config_headers(self, session: Any) -> None:
        """This is the only call that gets a session before its first request, which is for a token."""
        super()._config_headers(session)
        session.request = partial(session.request, timeout=(CONNECT_TIMEOUT_S, ANSWER_TIMEOUT_S))

    def _create_session(self) -> Any:
        session = super()._create_session()
        options = [(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1), *keepalive.socket_options()]
        for adapter in session.adapters.values():
            adapter.poolmanager.connection_pool_kw["socket_options"] = options
        if self.properties.get("auth"):
            session.auth = _LoginWithDeadline(session.auth.auth_manager)
        return session


class _LoginWithDeadline(AuthManagerAdapter):  # type: ignore[misc]  # mypy sees this base as Any
    """The login of a catalog with the property `auth`, which asks for its token outside the session.

    That request cannot be given a timeout, so one that hangs is left behind in its thread.
    """

    def __call__(self, request: Any) -> Any:
        login = in_background(partial(super().__call__, request), "flowlog-iceberg-login")
        if wait([login], ANSWER_TIMEOUT_S).not_done:
            raise TimeoutError(f"the server in auth has sent no token in {ANSWER_TIMEOUT_S} s")
        return login.result()

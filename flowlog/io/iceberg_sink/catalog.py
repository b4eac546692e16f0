"""The catalog: loading and creating tables, commits that are tried once, errors without secrets."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final
from urllib.parse import unquote

from pyiceberg import exceptions
from pyiceberg.catalog import load_catalog
from pyiceberg.utils.config import Config

from flowlog.streams.connectors.protocols import BadRowError, ConnectorError

_NEW_TABLE: Final = {
    "commit.manifest-merge.enabled": "true",
    "write.metadata.delete-after-commit.enabled": "true",
}
"""Without these, each commit makes the next ones slower and leaves a metadata file behind."""
_SECRET_NAME: Final = re.compile(r"secret|passw|token|credential|key$|authorization", re.IGNORECASE)
_PASSWORD_IN_URL: Final = re.compile(r"://[^:/@]*:(.+)@|password=([^&]+)")
_LASTING: Final = (
    ValueError,
    TypeError,
    ImportError,
    NotImplementedError,
    exceptions.NotInstalledError,
    exceptions.NoSuchPropertyException,
    exceptions.ForbiddenError,
)
"""No retry mends these."""


class ConflictError(Exception):
    """The table has changed since it was loaded."""


class Connection:
    """A catalog. Use it, and its tables, inside `mapped_errors()`."""

    def __init__(self, name: str, properties: Mapping[str, str]) -> None:
        self._name = name
        secrets = {*_secrets_in(properties), *_secrets_in(Config().get_catalog_config(name) or {})}
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)
        with self.mapped_errors():
            self._catalog = load_catalog(name, **properties)

    def close(self) -> None:
        self._catalog.close()

    def load(self, name: str) -> Any:
        """The table as it is. Its commits raise `ConflictError` if its snapshot has changed."""
        table = self._catalog.load_table(name)
        table.catalog = _WithoutRetries(self._catalog)
        return table

    def load_or_create(self, name: str, schema: Any) -> Any:
        with suppress(exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError):
            return self.load(name)
        self._catalog.create_namespace_if_not_exists(name.rpartition(".")[0])
        self._catalog.create_table_if_not_exists(name, schema, properties=dict(_NEW_TABLE))
        return self.load(name)

    @contextmanager
    def mapped_errors(self) -> Iterator[None]:
        """Turn the errors of pyiceberg and its drivers into ours."""
        try:
            yield
        except (BadRowError, ConnectorError):
            raise
        except Exception as error:
            text = f"catalog {self._name}: {type(error).__name__}: {error}"
            for secret in self._secrets:
                text = text.replace(secret, "***")
            if isinstance(error, _LASTING) and not isinstance(error, OSError):
                raise ConnectorError(text) from None
            raise ConnectionError(text) from None


class _WithoutRetries:
    """After `CommitFailedException`, pyiceberg would apply the commit to the newer snapshot.

    That snapshot may hold the same rows. So the writer retries, after it has checked the offset.
    """

    def __init__(self, catalog: Any) -> None:
        self._catalog = catalog

    def __getattr__(self, name: str) -> Any:
        return getattr(self._catalog, name)

    def commit_table(self, *arguments: Any) -> Any:
        try:
            return self._catalog.commit_table(*arguments)
        except exceptions.CommitFailedException as error:
            raise ConflictError(str(error)) from None


def _secrets_in(properties: Mapping[str, Any]) -> Iterator[str]:
    for name, value in properties.items():
        if isinstance(value, Mapping):
            yield from _secrets_in(value)
        elif _SECRET_NAME.search(name):
            yield from (str(value), str(value).rpartition(":")[2])  # A credential is id:secret.
        else:
            for found in _PASSWORD_IN_URL.finditer(str(value)):
                password = found[1] or found[2]
                yield from (password, unquote(password))

"""Iceberg sink: connects to the catalog, and loads or creates tables.

It turns off pyiceberg's commit retries, which could repeat rows, and removes secrets from errors.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final
from urllib.parse import unquote

from pyarrow.fs import FileSelector
from pyiceberg import exceptions
from pyiceberg.io import load_file_io
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.utils.config import Config

from flowlog.streams.connectors.protocols import BadRowError, ConnectorError

from .deadlines import open_catalog
from .errors import hint_if_lasting

_NEW_TABLE: Final = {
    "commit.manifest-merge.enabled": "true",
    "write.metadata.delete-after-commit.enabled": "true",
}
"""Without these, each commit makes the next ones slower and leaves a metadata file behind."""
_SECRET_NAME: Final = re.compile(r"secret|passw|token|credential|key$|authorization", re.IGNORECASE)
_PASSWORD_IN_URL: Final = re.compile(r"://[^:/@]*:(.+)@|password=([^&]+)")


class ConflictError(Exception):
    """The error raised when another writer has changed the table since it was loaded."""


class Connection:
    """An open connection to an Iceberg catalog.

    Use it, and its tables, inside `mapped_errors()`.
    """

    def __init__(self, name: str, properties: Mapping[str, str]) -> None:
        self._name = name
        secrets = {*_secrets_in(properties), *_secrets_in(Config().get_catalog_config(name) or {})}
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)
        with self.mapped_errors():
            self._catalog = open_catalog(name, properties)

    def close(self) -> None:
        self._catalog.close()

    def load(self, name: str) -> Any:
        """The table as it is. Its commits raise `ConflictError` if its snapshot has changed."""
        table = self._catalog.load_table(name)
        table.catalog = _WithoutRetries(self._catalog)
        return table

    @property
    def is_sql(self) -> bool:
        return hasattr(self._catalog, "engine")

    def find(self, name: str) -> Any:
        """The table, or None if it is missing, or if a SQL catalog lacks its own tables yet."""
        if self.is_sql:
            from sqlalchemy import inspect

            if not inspect(self._catalog.engine).has_table("iceberg_tables"):
                return None
        with suppress(exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError):
            return self.load(name)
        return None

    def load_or_create(self, name: str, schema: Any) -> Any:
        with suppress(exceptions.NoSuchTableError, exceptions.NoSuchNamespaceError):
            return self.load(name)
        self._catalog.create_namespace_if_not_exists(name.rpartition(".")[0])
        try:
            self._catalog.create_table_if_not_exists(name, schema, properties=dict(_NEW_TABLE))
        except OSError as error:
            if "HeadObject" in str(error):  # The answer to a HEAD request has no reason.
                check_warehouse(self._catalog.properties)
            raise
        return self.load(name)

    @contextmanager
    def mapped_errors(self) -> Iterator[None]:
        """Turn the errors of pyiceberg and its drivers into ours."""
        try:
            yield
        except BadRowError, ConnectorError:
            raise
        except Exception as error:
            text = f"catalog {self._name}: {type(error).__name__}: {error}"
            for secret in self._secrets:
                text = text.replace(secret, "***")
            if (hint := hint_if_lasting(error)) is not None:
                raise ConnectorError(text, hint=hint) from None
            raise ConnectionError(text) from None


def check_warehouse(properties: dict[str, Any]) -> None:
    """List a warehouse on S3, which raises the server's reason if the bucket cannot be used."""
    place = str(properties.get("warehouse", ""))
    if place.startswith("s3") and isinstance(io := load_file_io(properties, place), PyArrowFileIO):
        scheme, bucket, path = io.parse_location(place)
        try:
            io.fs_by_scheme(scheme, bucket).get_file_info(FileSelector(path))
        except FileNotFoundError:  # The bucket has nothing under that prefix yet.
            return


class _WithoutRetries:
    """A catalog whose commits are tried only once.

    After `CommitFailedException`, pyiceberg would apply the commit to the newer snapshot.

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
            for match in _PASSWORD_IN_URL.finditer(str(value)):
                password = match[1] or match[2]
                yield from (password, unquote(password))

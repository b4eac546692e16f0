"""Iceberg sink: recognizes the permanent errors of a catalog or its warehouse. All others are retried.

A REST catalog's statuses are from Iceberg's `rest-catalog-open-api.yaml`: 400, 401 and 403 stop, while
409, 419, 429 and the server's failures are retried. OAuth's codes are from RFC 6749, section 5.2, and
SQLite's from its "Result and Error Codes". The warehouse's errors are classed in `base.object_store`.
"""

from __future__ import annotations

import re
from typing import Final

from pyiceberg import exceptions

from flowlog.base.object_store.errors import FILE_HINTS, S3_HINTS

_PROPERTIES: Final = "check the catalog's properties"
_LOGIN: Final = "check the catalog's credential or token"
_INSTALL: Final = "install the library that the error names"
_BY_CLASS: Final[dict[type[Exception], str]] = {
    exceptions.BadRequestError: "check the table's name and the catalog's properties",
    exceptions.ForbiddenError: "let this user read and change the table",
    exceptions.NoSuchIcebergTableError: "write to another table",
    exceptions.NoSuchPropertyException: _PROPERTIES,
    exceptions.NotInstalledError: _INSTALL,
    exceptions.ResolveError: "check the table's schema",
    exceptions.UnauthorizedError: _LOGIN,
    exceptions.ValidationError: "check the table's schema and partitions",
    ImportError: _INSTALL,
    NotImplementedError: "",
    TypeError: "",
    ValueError: "",
}
_OAUTH: Final = re.compile(r"invalid_|unauthorized_client|unsupported_grant_type")
_SQLITE: Final = ("SQLITE_CANTOPEN", "SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_READONLY")
_REFUSED_LOGIN: Final = re.compile(
    r"password authentication failed|no password supplied|pg_hba\.conf"
    r'|FATAL: +(role|database) ".*" does not exist|permission denied for database'
    r"|Access denied for user|Unknown database"
)
"""The texts of PostgreSQL and MySQL. libpq gives no code for a failed login."""
_INSUFFICIENT_PRIVILEGE: Final = "42501"
_S3_CODE: Final = re.compile(r"(?:AWS Error |ExceptionName: |An error occurred \()([\w.]+)")
"""pyarrow has the code only in its text, as NO_SUCH_BUCKET or, if it does not know it, as sent."""
_S3_HINTS: Final = {code.lower(): hint for code, hint in S3_HINTS.items()}


def hint_if_lasting(error: Exception) -> str | None:
    """The hint for an error that stops the sink, which may be empty. None if it is to be retried."""
    for code in _S3_CODE.findall(str(error)):
        if hint := _S3_HINTS.get(code.replace("_", "").lower()):
            return hint
    if isinstance(error, OSError):  # pyiceberg raises some anew, without their number.
        return FILE_HINTS.get(error.errno or getattr(error.__cause__, "errno", None))
    if isinstance(error, exceptions.OAuthError):
        return _LOGIN if _OAUTH.match(str(error)) else None
    if getattr(error.__cause__, "sqlite_errorname", "").startswith(_SQLITE):
        return "check the file that the catalog's uri names"
    if cause := getattr(error, "orig", None):  # SQLAlchemy has wrapped the error of a driver.
        if _REFUSED_LOGIN.search(str(cause)):
            return "check the user, the password and the database in the catalog's uri"
        if getattr(cause, "sqlstate", getattr(cause, "pgcode", None)) == _INSUFFICIENT_PRIVILEGE:
            return "let this user read and change the catalog's tables"
    return next((hint for kind, hint in _BY_CLASS.items() if isinstance(error, kind)), None)

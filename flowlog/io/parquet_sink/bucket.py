"""A `Store` on S3."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Final

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from flowlog.streams.connectors.protocols import ConnectorError

_CONFIG: Final = Config(
    connect_timeout=10, read_timeout=20, retries={"mode": "standard", "total_max_attempts": 2}
)
_CREDENTIALS: Final = "check the credentials"
_HINTS: Final = {
    "NoSuchBucket": "create the bucket",
    "InvalidAccessKeyId": _CREDENTIALS,
    "SignatureDoesNotMatch": _CREDENTIALS,
    "AccessDenied": "the sink needs s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject",
    "NotImplemented": "the server must support If-None-Match",
}
"""For the errors that no retry mends."""


class Bucket:
    """The objects under a prefix."""

    def __init__(self, name: str, prefix: str, settings: Mapping[str, str]) -> None:
        self._name = name
        self._prefix = prefix
        with self._request():  # The default session is not safe for threads.
            self._client = boto3.Session().client("s3", config=_CONFIG, **settings)

    def close(self) -> None:
        self._client.close()

    def create(self, path: str, content: bytes) -> bool:
        with self._request(unless="PreconditionFailed"):
            self._client.put_object(**self._object(path), Body=content, IfNoneMatch="*")
            return True
        return False

    def read(self, path: str) -> bytes | None:
        with (
            self._request(unless="NoSuchKey"),
            closing(self._client.get_object(**self._object(path))["Body"]) as body,
        ):
            return bytes(body.read())
        return None

    def names(self, folder: str, prefix: str = "") -> list[str]:
        start = posixpath.join(self._prefix, folder, prefix)
        with self._request():
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._name, Prefix=start, Delimiter="/"
            )
            keys = [one["Key"] for page in pages for one in page.get("Contents", ())]
        return sorted(map(posixpath.basename, keys))

    def move(self, source: str, target: str) -> None:
        # Servers differ in how they refuse to copy a missing object.
        if self.names(*posixpath.split(source)):
            with self._request():
                self._client.copy_object(**self._object(target), CopySource=self._object(source))
            self.delete(source)

    def delete(self, path: str) -> None:
        with self._request(unless="NoSuchKey"):
            self._client.delete_object(**self._object(path))

    def _object(self, path: str) -> dict[str, str]:
        return {"Bucket": self._name, "Key": posixpath.join(self._prefix, path)}

    @contextmanager
    def _request(self, *, unless: str | None = None) -> Iterator[None]:
        """Map boto3's errors, and ignore one code. A server's own text may repeat credentials."""
        try:
            yield
        except ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            problem = f"bucket {self._name} answers {error.operation_name} with {code}"
            if code in _HINTS:
                raise ConnectorError(problem, hint=_HINTS[code]) from None
            if code != unless:
                raise ConnectionError(problem) from None
        except BotoCoreError as error:
            raise ConnectionError(f"bucket {self._name}: {error}") from None

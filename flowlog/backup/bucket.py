"""A `Store` on S3. The server must support If-None-Match and If-Match when objects are written."""

from __future__ import annotations

import io
import posixpath
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from email.utils import parsedate_to_datetime
from typing import Any, Final
from uuid import uuid4

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from flowlog.errors import FlowlogError
from flowlog.records.batch import Buffer

from .errors import busy, storage_failed
from .store import CHUNK_BYTES, LOCK

RENEW_S: Final = 15.0
STALE_S: Final = 120.0
"""A lock that was not renewed for so long, by the server's clock, is that of a dead process."""
READ_ATTEMPTS: Final = 3

_CONFIG: Final = Config(
    connect_timeout=10, read_timeout=60, retries={"mode": "standard", "total_max_attempts": 5}
)
_LOST_RACE: Final = ("PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey")
_HINTS: Final = {
    "NoSuchBucket": "create the bucket",
    "InvalidAccessKeyId": "check the credentials",
    "SignatureDoesNotMatch": "check the credentials",
    "AccessDenied": "backups need s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject",
    "NotImplemented": "the server must support If-None-Match and If-Match",
}


class Bucket:
    """The objects under a prefix."""

    def __init__(self, bucket: str, prefix: str, settings: Mapping[str, str]) -> None:
        self.name = f"s3://{bucket}/{prefix}".rstrip("/")
        self._bucket, self._prefix = bucket, prefix
        self._owner = uuid4().hex.encode()
        self._renewing = threading.Lock()
        with self._request():
            try:
                self._client = boto3.Session().client("s3", config=_CONFIG, **settings)
            except ValueError:  # Its text repeats the URL, which may hold a password.
                raise storage_failed("the S3 endpoint is not a valid URL") from None

    def close(self) -> None:
        self._client.close()

    def upload(self, path: str) -> _Upload:
        return _Upload(self, path)

    def put(self, path: str, body: bytes | io.BytesIO, **condition: str) -> bool:
        """Write an object; False if the condition does not hold."""
        with self._request(unless=_LOST_RACE if condition else ()):
            self._client.put_object(**self._object(path), Body=body, **condition)
            return True
        return False

    def publish(self, path: str, content: bytes) -> None:
        self.check_lock()
        # A request that is repeated after a lost response meets its own object.
        if not self.put(path, content, IfNoneMatch="*") and self._get(path)[0] != content:
            raise busy(self.name, f"got its {path} from another backup")

    def read(self, path: str) -> Iterator[bytes]:
        position, attempts = 0, 0
        while True:
            with self._request(unless=("NoSuchKey",)):
                rest = {"Range": f"bytes={position}-"} if position else {}
                body = self._client.get_object(**self._object(path), **rest)["Body"]
                try:
                    with closing(body):
                        while chunk := body.read(CHUNK_BYTES):
                            position += len(chunk)
                            yield chunk
                except BotoCoreError:  # boto3 does not retry within a body.
                    if (attempts := attempts + 1) < READ_ATTEMPTS:
                        continue
                    raise
                return
            raise FileNotFoundError(path)

    def sizes(self, folder: str) -> dict[str, int]:
        start = posixpath.join(self._prefix, folder, "")
        found: dict[str, int] = {}
        with self._request():
            for page in self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=start, Delimiter="/"
            ):
                found |= {one["Key"]: one["Size"] for one in page.get("Contents", ())}
                found |= {one["Prefix"]: 0 for one in page.get("CommonPrefixes", ())}
        return {key[len(start) :].rstrip("/"): size for key, size in found.items() if key != start}

    def delete(self, path: str) -> None:
        with self._request(unless=("NoSuchKey",)):
            self._client.delete_object(**self._object(path))

    # The lock

    @contextmanager
    def locked(self) -> Iterator[None]:
        self._take_lock()
        ended = threading.Event()
        renewer = threading.Thread(target=self._renew_until, args=(ended,), daemon=True)
        renewer.start()
        try:
            yield
        finally:
            ended.set()
            renewer.join()
            with suppress(FlowlogError):  # It is another's, or becomes stale.
                self.check_lock()
                self.delete(LOCK)

    def check_lock(self) -> None:
        with self._renewing:
            content, response = self._get(LOCK)
            if not (content.startswith(self._owner) and self._put_lock(IfMatch=response["ETag"])):
                raise busy(self.name, "was taken over by another backup or prune")

    def _take_lock(self) -> None:
        if self._put_lock(IfNoneMatch="*"):
            return
        _, response = self._get(LOCK)
        if response:
            now = parsedate_to_datetime(response["ResponseMetadata"]["HTTPHeaders"]["date"])
            is_stale = (now - response["LastModified"]).total_seconds() >= STALE_S
            if is_stale and self._put_lock(IfMatch=response["ETag"]):
                return
        raise busy(
            self.name, f"is in use by another backup or prune, or was in the last {STALE_S:.0f} s"
        )

    def _put_lock(self, **condition: str) -> bool:
        """The content differs each time, and so does the ETag."""
        content = self._owner + b" " + uuid4().hex.encode()
        return self.put(LOCK, content, **condition) or self._get(LOCK)[0] == content

    def _renew_until(self, ended: threading.Event) -> None:
        while not ended.wait(RENEW_S):
            with suppress(FlowlogError):  # Whatever relies on the lock checks it first.
                self.check_lock()

    # Requests

    def _get(self, path: str) -> tuple[bytes, Mapping[str, Any]]:
        """A small object and its response; both are empty if it does not exist."""
        with self._request(unless=("NoSuchKey",)):
            response = self._client.get_object(**self._object(path))
            with closing(response["Body"]) as body:
                return body.read(), response
        return b"", {}

    def _object(self, path: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": posixpath.join(self._prefix, path)}

    @contextmanager
    def _request(self, *, unless: tuple[str, ...] = ()) -> Iterator[None]:
        """Map boto3's errors, and ignore some codes. A server's own text may repeat credentials."""
        try:
            yield
        except ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            if code not in unless:
                problem = f"{self.name} answers {error.operation_name} with {code}"
                raise storage_failed(problem, _HINTS.get(code, "")) from None
        except BotoCoreError as error:
            raise storage_failed(f"{self.name}: {error}") from None


class _Upload:
    """Kept in memory until it is complete, so that boto3 can repeat its one request."""

    def __init__(self, bucket: Bucket, path: str) -> None:
        self._bucket, self._path, self._content = bucket, path, io.BytesIO()

    def write(self, chunk: Buffer) -> None:
        self._content.write(chunk)

    def finish(self) -> None:
        with self._content:
            self._content.seek(0)
            self._bucket.put(self._path, self._content)

    def abandon(self) -> None:
        self._content.close()

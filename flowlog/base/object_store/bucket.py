"""Stores files in an S3 bucket: the S3 implementation of `ObjectStore`.

The server must support If-None-Match on writes, and If-Match for `replace` and the lock.
"""

from __future__ import annotations

import io
import logging
import posixpath
import threading
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from email.utils import parsedate_to_datetime
from math import inf
from time import monotonic, sleep
from typing import Any, Final, NamedTuple
from uuid import uuid4

import boto3
from botocore import exceptions
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from flowlog.base.logs import RARELY

from . import CHUNK_BYTES, LOCK, ObjectStoreError, ReadAt, StoreBusyError, check_by_reading
from .errors import S3_HINTS

log: Final = logging.getLogger("flowlog.object_store")

CONNECT_TIMEOUT_S: Final = 10
"""boto3 applies it also to each wait while a request is sent."""
READ_TIMEOUT_S: Final = 60
FAST_READ_TIMEOUT_S: Final = 20
RENEW_S: Final = 15.0
STALE_S: Final = 120.0
"""A lock that was not renewed for so long, by the server's clock, is that of a dead process."""
READ_ATTEMPTS: Final = 3
CONNECTIONS_MAX: Final = 64
"""How many are kept open; each thread needs one."""
SEND_BYTES: Final = 2**20
WRITE_ATTEMPTS: Final = 4
WRITE_PAUSE_S: Final = 1.1
RECONNECT_S: Final = 5.0
"""How often missing or expired credentials are looked for."""

_LOST_RACE: Final = ("PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey")
_EXPIRED: Final = ("ExpiredToken", "TokenRefreshRequired")
_NO_CREDENTIALS: Final = (exceptions.NoCredentialsError, exceptions.SSOError)
_TIMEOUTS: Final = (exceptions.ConnectTimeoutError, exceptions.ReadTimeoutError)
_S3_OPERATIONS: Final = ("CopyObject", "DeleteObject", "GetObject", "ListObjectsV2", "PutObject")
_WRONG_SETTINGS: Final = (
    exceptions.ConfigParseError,
    exceptions.InvalidConfigError,
    exceptions.InvalidRegionError,
    exceptions.MissingDependencyException,
    exceptions.ParamValidationError,
    exceptions.PartialCredentialsError,
    exceptions.ProfileNotFound,
)
"""boto3 raises these before it sends anything. Missing credentials may come later, from a role."""


class _Clients(NamedTuple):
    """A bucket store's two boto3 clients.

    `uploader` does not sign payloads, and is for verified uploads.
    """

    client: Any
    uploader: Any


class _NoCredentialsError(ObjectStoreError):
    """The error raised when the source of the S3 credentials has failed. It may work later."""


class BucketStore:
    """An `ObjectStore` whose files are the objects under one prefix of an S3 bucket."""

    def __init__(
        self, bucket: str, prefix: str, settings: Mapping[str, str], *, fails_fast: bool
    ) -> None:
        self.name = f"s3://{bucket}/{prefix}".rstrip("/")
        self._bucket = bucket
        self._prefix = prefix
        self._owner = uuid4().hex.encode()
        self._renewing = threading.Lock()
        timeout_s, attempts = (FAST_READ_TIMEOUT_S, 2) if fails_fast else (READ_TIMEOUT_S, 5)
        retries = {"mode": "standard", "total_max_attempts": attempts}
        self._settings = settings
        self._config = Config(
            connect_timeout=CONNECT_TIMEOUT_S,
            read_timeout=timeout_s,
            retries=retries,
            max_pool_connections=CONNECTIONS_MAX,
        )
        self._connecting = threading.Lock()
        self._clients: _Clients | None = None
        self._connected_s = -inf
        self._needs_credentials = True
        with suppress(_NoCredentialsError), self._request():  # Each request looks for them again.
            self._connect()

    @property
    def _client(self) -> Any:
        return self._connect().client

    @property
    def _uploader(self) -> Any:
        return self._connect().uploader

    def _connect(self) -> _Clients:
        """The clients, which are made anew while credentials are missing or expired.

        A client keeps the credentials that it found first, even if none, or expired ones from a
        file.
        """
        with self._connecting:
            is_due = self._needs_credentials and monotonic() >= self._connected_s + RECONNECT_S
            if self._clients is None or is_due:
                self._connected_s = monotonic()
                self._clients = self._new_clients()
                self._needs_credentials = False
            return self._clients

    def _new_clients(self) -> _Clients:
        session = boto3.Session()  # The default session is not safe for threads.
        if "aws_access_key_id" not in self._settings:
            try:
                session.get_credentials()
            except _WRONG_SETTINGS:
                raise
            except Exception as error:
                raise _NoCredentialsError(
                    f"{self.name} has no credentials: {_describe(error)}"
                ) from None
        # A verified upload has its own checksum. SHA-256 would cost more than all the rest.
        unsigned = self._config.merge(Config(s3={"payload_signing_enabled": False}))
        try:
            clients = _Clients(
                session.client("s3", config=self._config, **self._settings),
                session.client("s3", config=unsigned, **self._settings),
            )
        except BotoCoreError:
            raise
        except ValueError:  # Its text repeats the URL, which may hold a password.
            raise ObjectStoreError("the S3 endpoint is not a valid URL", is_lasting=True) from None
        for client in clients:
            client.meta.events.register("response-received.s3", self._note_attempt)
        return clients

    def _note_attempt(self, exception: Exception | None = None, **_: object) -> None:
        """Close the idle connections after one has failed, before boto3 repeats the request.

        If a firewall has forgotten them all, each would otherwise cost a timeout of its own.
        """
        if isinstance(exception, _TIMEOUTS):
            log.warning("%s has not answered in time", self.name, extra=RARELY)
        if isinstance(exception, (*_TIMEOUTS, exceptions.ConnectionClosedError)):
            self.close()

    def close(self) -> None:
        """Close the idle connections. A later request opens a new one."""
        for client in self._clients or ():
            client.close()

    def upload(self, path: str) -> _ObjectUpload:
        return _ObjectUpload(self, path)

    def put(self, path: str, body: bytes | io.BytesIO, **condition: str) -> bool:
        """Write an object; False if the condition does not hold."""
        with self._request(unless=_LOST_RACE if condition else ()):
            self._put_object(path, body, **condition)
            return True
        return False

    def create(self, path: str, content: bytes) -> bool:
        with self._request(unless=("PreconditionFailed",)):  # After a conflict it may not exist.
            self._put_object(path, content, IfNoneMatch="*")
            return True
        return False

    def put_verified(self, path: str, pread: ReadAt, *, size_bytes: int, crc: int) -> None:
        """One request takes up to 5 GB. Unlike an upload in parts, it leaves nothing if it fails."""
        checksum = b64encode(crc.to_bytes(4)).decode()
        body = _StreamedBody(pread, size_bytes)
        try:
            with self._request():
                response = self._uploader.put_object(
                    **self._object(path),
                    Body=body,
                    ContentLength=size_bytes,
                    ChecksumCRC32C=checksum,
                )
        except ObjectStoreError as error:
            raise body.error or error from None
        if response.get("ChecksumCRC32C") != checksum:  # This server ignores checksums.
            check_by_reading(self, path, size_bytes=size_bytes, crc=crc)

    def replace(self, path: str, content: bytes, version: str | None) -> str | None:
        condition = {"IfNoneMatch": "*"} if version is None else {"IfMatch": version}
        with self._request(unless=_LOST_RACE):
            return self._put_object(path, content, **condition)
        # A request that is repeated after a lost response meets its own object.
        found = self.read_versioned(path)
        return found[1] if found is not None and found[0] == content else None

    def check_conditions(self, path: str) -> None:
        if (content := self.read_durable(path)) is None:
            raise ObjectStoreError(f"{self.name}/{path} is missing")
        for header, value in ("If-Match", f'"{uuid4().hex}"'), ("If-None-Match", "*"):
            if self.put(path, content, **{header.replace("-", ""): value}):
                raise ObjectStoreError(
                    f"{self.name} ignores {header}, so two writers could overwrite each other",
                    hint="use a server that supports If-None-Match and If-Match on writes",
                    is_lasting=True,
                )

    def read_versioned(self, path: str) -> tuple[bytes, str] | None:
        content, response = self._get(path)
        return (content, response["ETag"]) if response else None

    def read_range(self, path: str, position: int, size_bytes: int) -> bytes:
        wanted = f"bytes={position}-{position + size_bytes - 1}"
        with self._request(unless=("NoSuchKey",)):
            try:
                response = self._client.get_object(**self._object(path), Range=wanted)
            except ClientError as error:
                if error.response.get("Error", {}).get("Code") == "InvalidRange":
                    return b""
                raise
            with closing(response["Body"]) as body:
                content: bytes = body.read()
                return content
        raise FileNotFoundError(path)

    def publish(self, path: str, content: bytes) -> None:
        self.check_lock()
        # A request that is repeated after a lost response meets its own object.
        if not self.put(path, content, IfNoneMatch="*") and self._get(path)[0] != content:
            raise StoreBusyError(f"{self.name} got its {path} from another writer")

    def read(self, path: str) -> Iterator[bytes]:
        position = 0
        attempts = 0
        while True:
            with self._request(unless=("NoSuchKey",)):
                rest = {"Range": f"bytes={position}-"} if position else {}
                body = self._client.get_object(**self._object(path), **rest)["Body"]
                try:
                    with closing(body):
                        while chunk := body.read(CHUNK_BYTES):
                            position += len(chunk)
                            yield chunk
                except Exception as error:  # boto3 does not retry within a body.
                    if (attempts := attempts + 1) < READ_ATTEMPTS:
                        self._note_attempt(error)
                        continue
                    raise
                return
            raise FileNotFoundError(path)

    def read_durable(self, path: str) -> bytes | None:
        content, response = self._get(path)
        return content if response else None

    def sizes(self, folder: str, prefix: str = "") -> dict[str, int]:
        start = posixpath.join(self._prefix, folder, "")
        found: dict[str, int] = {}
        with self._request():
            for page in self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=start + prefix, Delimiter="/"
            ):
                found |= {entry["Key"]: entry["Size"] for entry in page.get("Contents", ())}
                found |= {entry["Prefix"]: 0 for entry in page.get("CommonPrefixes", ())}
        return {key[len(start) :].rstrip("/"): size for key, size in found.items() if key != start}

    def move(self, source: str, target: str) -> None:
        folder, name = posixpath.split(source)
        if name in self.sizes(folder, name):  # Servers differ in how they refuse a missing source.
            with self._request():
                self._client.copy_object(**self._object(target), CopySource=self._object(source))
            self.delete(source)

    def delete(self, path: str, *, durably: bool = False) -> None:
        with self._request(unless=("NoSuchKey",)):
            _paced(lambda: self._client.delete_object(**self._object(path)))

    def delete_empty_folder(self, path: str) -> None:
        """On S3 a folder goes with its last object."""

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
            with suppress(ObjectStoreError):  # It is another's, or becomes stale.
                self.check_lock()
                self.delete(LOCK)

    def check_lock(self) -> None:
        with self._renewing:
            content, response = self._get(LOCK)
            if not (content.startswith(self._owner) and self._put_lock(IfMatch=response["ETag"])):
                raise StoreBusyError(f"{self.name} was taken over by another writer")

    def _take_lock(self) -> None:
        if self._put_lock(IfNoneMatch="*"):
            return
        _, response = self._get(LOCK)
        if response:
            now = parsedate_to_datetime(response["ResponseMetadata"]["HTTPHeaders"]["date"])
            is_stale = (now - response["LastModified"]).total_seconds() >= STALE_S
            if is_stale and self._put_lock(IfMatch=response["ETag"]):
                return
        raise StoreBusyError(
            f"{self.name} is in use by another writer, or was in the last {STALE_S:.0f} s"
        )

    def _put_lock(self, **condition: str) -> bool:
        """Write the lock if the condition holds.

        The content differs each time, and so does the ETag.
        """
        content = self._owner + b" " + uuid4().hex.encode()
        return self.put(LOCK, content, **condition) or self._get(LOCK)[0] == content

    def _renew_until(self, ended: threading.Event) -> None:
        while not ended.wait(RENEW_S):
            with suppress(ObjectStoreError):  # Whatever relies on the lock checks it first.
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

    def _put_object(self, path: str, body: bytes | io.BytesIO, **condition: str) -> str:
        """Returns the ETag."""

        def send() -> str:
            if isinstance(body, io.BytesIO):
                body.seek(0)
            return str(
                self._client.put_object(**self._object(path), Body=body, **condition)["ETag"]
            )

        return _paced(send)

    @contextmanager
    def _request(self, *, unless: tuple[str, ...] = ()) -> Iterator[None]:
        """Map every error, and ignore some of S3's codes. A server's own text may repeat credentials.

        boto3 passes on what its sources of credentials raise, such as RuntimeError for expired keys
        and FileNotFoundError for a token, and what urllib3 raises while a body is read.
        """
        try:
            yield
        except ObjectStoreError:
            raise
        except ClientError as error:
            code = error.response.get("Error", {}).get("Code", "")
            operation = error.operation_name
            if operation not in _S3_OPERATIONS:  # It was sent to STS or SSO.
                self._needs_credentials = True
                raise ObjectStoreError(
                    f"{self.name} has no credentials: {operation} is answered with {code}"
                ) from None
            self._needs_credentials |= code in _EXPIRED
            if code not in unless:
                raise ObjectStoreError(
                    f"{self.name} answers {operation} with {code}",
                    hint=S3_HINTS.get(code, ""),
                    is_lasting=code in S3_HINTS,
                ) from None
        except Exception as error:
            if isinstance(error, _TIMEOUTS):  # It may have come while a body was read.
                self.close()
            self._needs_credentials |= isinstance(error, _NO_CREDENTIALS)
            raise ObjectStoreError(
                f"{self.name}: {_describe(error)}", is_lasting=isinstance(error, _WRONG_SETTINGS)
            ) from None


def _describe(error: Exception) -> str:
    if isinstance(error, BotoCoreError):
        return str(error)
    name = type(error).__name__
    return name if isinstance(error, ValueError) else f"{name}: {error}"  # It may quote a token.


def _paced[T](write: Callable[[], T]) -> T:
    """Some servers allow one write a second to a key. boto3 repeats it sooner, or not at all."""
    for _ in range(WRITE_ATTEMPTS - 1):
        try:
            return write()
        except ClientError as error:
            status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
            if status != 429 and error.response.get("Error", {}).get("Code") != "SlowDown":
                raise
        sleep(WRITE_PAUSE_S)
    return write()


class _StreamedBody(io.RawIOBase):
    """A request's body, which boto3 can rewind to repeat the request."""

    def __init__(self, pread: ReadAt, size_bytes: int) -> None:
        self._pread = pread
        self._size_bytes = size_bytes
        self._position = 0
        self.error: Exception | None = None
        """What `pread` raised; boto3 reports it as a fault of the connection."""

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        self._position = offset + (0, self._position, self._size_bytes)[whence]
        return self._position

    def read(self, size: int = -1, /) -> bytes:
        """May return more than `size`: urllib3 sends what it gets, and each piece takes the GIL."""
        left = self._size_bytes - self._position
        size = left if size < 0 else min(size and max(size, SEND_BYTES), left)
        try:
            chunk = self._pread(size, self._position) if size else b""
            if size and not chunk:
                raise ObjectStoreError("the file became shorter during its upload")
        except Exception as error:
            self.error = error
            raise
        self._position += len(chunk)
        return chunk


class _ObjectUpload:
    """A new object, buffered in memory until it is complete, so that boto3 can retry its upload.

    It takes one request.
    """

    def __init__(self, bucket: BucketStore, path: str) -> None:
        self._bucket = bucket
        self._path = path
        self._content = io.BytesIO()

    def write(self, chunk: bytes | bytearray | memoryview) -> None:
        self._content.write(chunk)

    def finish(self) -> None:
        with self._content:
            self._bucket.put(self._path, self._content)

    def abandon(self) -> None:
        self._content.close()

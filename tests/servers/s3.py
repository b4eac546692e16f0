"""`S3Server`: a real SeaweedFS on loopback, for tests and benchmarks."""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any, Final, Self

from flowlog.base.ports import free_ports
from tests.e2e.clients.cache import UnavailableError
from tests.process import Process
from tests.suite.second_try import first_start
from tests.waiting import wait_until

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"  # As in conftest.py, for use without pytest.

BUCKET: Final = "archive"
WAIT_S: Final = 120.0
_PORTS: Final = [
    f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")
]


class S3Server:
    """A context manager. It has the bucket `BUCKET`. `settings` are arguments for boto3."""

    def __init__(self) -> None:
        if (program := shutil.which("weed")) is None:
            raise UnavailableError("there is no weed on the PATH: install SeaweedFS")
        self._program = program
        self._ports = dict(zip(_PORTS, free_ports(len(_PORTS)), strict=True))
        self.settings = {
            "endpoint_url": f"http://127.0.0.1:{self._ports['s3.port']}",
            "region_name": "us-east-1",
            "aws_access_key_id": "tester",
            "aws_secret_access_key": "not-for-any-message",
        }
        self._process: Process | None = None

    def __enter__(self) -> Self:
        import boto3
        from botocore.config import Config

        self._folder = Path(tempfile.mkdtemp(prefix="flowlog-s3-"))
        config = Config(retries={"total_max_attempts": 1}, read_timeout=30)
        self.client: Any = boto3.Session().client("s3", config=config, **self.settings)
        login = {
            "accessKey": self.settings["aws_access_key_id"],
            "secretKey": self.settings["aws_secret_access_key"],
        }
        user = {"name": "tester", "credentials": [login], "actions": ["Admin"]}
        (self._folder / "users.json").write_text(json.dumps({"identities": [user]}))
        try:
            with first_start("SeaweedFS"):
                self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.client.close()
        shutil.rmtree(self._folder)

    def start(self) -> None:
        """Start it on its data and ports. Returns when it stores objects."""
        assert self._process is None, "it runs already"
        options = self._ports | {
            "dir": self._folder,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 64,
            "volume.max": 100,
            "volume.minFreeSpace": "10MiB",
            "filer.localSocket": self._folder / "filer.sock",
            "s3": "true",
            "s3.config": self._folder / "users.json",
            "s3.localSocket": self._folder / "s3.sock",
            "s3.port.iceberg": 0,
        }
        command = [self._program, f"-logdir={self._folder}", "server"]
        command += [f"-{name}={value}" for name, value in options.items()]
        with (self._folder / "log").open("ab") as log:
            self._process = Process(command, stdout=log, stderr=log, cwd=self._folder)
        wait_until(self._is_ready, what="the S3 server's start", deadline_s=WAIT_S)

    def kill(self) -> None:
        """End it without warning."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait(WAIT_S)
        for name, port in self._ports.items():  # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(
                missing_ok=True
            )

    @property
    def pid(self) -> int:
        assert self._process is not None, "start it first"
        return self._process.pid

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which boto3 finds this server."""
        names = {"endpoint_url": "AWS_ENDPOINT_URL", "region_name": "AWS_DEFAULT_REGION"}
        return {names.get(name, name.upper()): text for name, text in self.settings.items()}

    def keys(self, prefix: str) -> list[str]:
        """The objects whose keys begin so."""
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=prefix)
        return [one["Key"] for page in pages for one in page.get("Contents", ())]

    def read(self, key: str) -> bytes:
        """An object's content."""
        with closing(self.client.get_object(Bucket=BUCKET, Key=key)["Body"]) as body:
            return body.read()

    def _is_ready(self) -> bool:
        from botocore.exceptions import BotoCoreError, ClientError

        assert self._process is not None
        assert self._process.poll() is None, (self._folder / "log").read_text()
        try:
            if not self.client.list_buckets().get("Buckets"):
                self.client.create_bucket(Bucket=BUCKET)
            self.client.put_object(Bucket=BUCKET, Key="ready", Body=b"yes")
        except BotoCoreError, ClientError:
            return False
        return True

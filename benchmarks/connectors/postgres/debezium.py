"""Debezium in a standalone Kafka Connect. It writes plain rows as JSON, as flowlog does."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from benchmarks.streams.frameworks import cache_folder
from flowlog.base.ports import free_ports

VERSION: Final = "3.3.1"
_JSON: Final = "org.apache.kafka.connect.json.JsonConverter"


def command(bootstrap: str, url: str, name: str, folder: Path) -> list[str]:
    """It writes the table `name` to the topic `name.public.name`. The heap is Connect's default."""
    server = urlsplit(url)
    worker = {
        "bootstrap.servers": bootstrap,
        "listeners": f"http://127.0.0.1:{free_ports(1)[0]}",
        "plugin.discovery": "service_load",
        "offset.storage.file.filename": folder / "offsets",
        "key.converter": _JSON,
        "key.converter.schemas.enable": "false",
        "value.converter": _JSON,
        "value.converter.schemas.enable": "false",
        "producer.batch.size": 1_000_000,
        "producer.linger.ms": 10,
    }
    connector = {
        "name": name,
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": server.hostname,
        "database.port": server.port,
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": name,
        "slot.name": name,
        "publication.name": name,
        "publication.autocreate.mode": "filtered",
        "table.include.list": f"public.{name}",
        "poll.interval.ms": 10,
        "transforms": "rows",
        "transforms.rows.type": "io.debezium.transforms.ExtractNewRecordState",
    }
    files = _written(folder / "worker", worker), _written(folder / "connector", connector)
    main = "org.apache.kafka.connect.cli.ConnectStandalone"
    return ["java", "-Xms256M", "-Xmx2G", "-cp", str(_jars() / "*"), main, *files]


def _written(path: Path, properties: Mapping[str, object]) -> str:
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return str(path)


def _jars() -> Path:
    jars = cache_folder() / f"debezium-{VERSION}" / "jars"
    if not (jars / ".complete").exists():
        print(f"  fetching the jars of Debezium {VERSION}", flush=True)
        pom = Path(__file__).with_name("pom.xml")
        fetch = ["mvn", "-B", "-q", "-f", str(pom), "dependency:copy-dependencies"]
        subprocess.run([*fetch, f"-DoutputDirectory={jars}"], check=True)
        (jars / ".complete").touch()
    return jars

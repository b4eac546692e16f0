"""Apicurio's Java serializers for Avro, with Confluent's framing. Maven Central lacks Confluent's own."""

import shutil
import subprocess
from decimal import Decimal
from itertools import islice
from pathlib import Path

import pytest

import flowlog as fl
from tests.e2e.clients import cache
from tests.e2e.test_registry import AT, OLD_AVRO, Order
from tests.registry.serving import broker_with_registry
from tests.waiting import stretched

pytestmark = pytest.mark.kafka

SOURCES = Path(__file__).parent / "serializers"


def build(folder):
    shutil.copytree(SOURCES, folder, dirs_exist_ok=True)
    fetch = ["mvn", "-B", "-q", "dependency:copy-dependencies", "-DoutputDirectory=libs"]
    cache.run(fetch, folder, timeout_s=600)
    cache.run(["javac", "-cp", "libs/*", "Exchange.java"], folder, timeout_s=300)


def test_java_and_flowlog_read_each_others_avro_through_a_schema_change(tmp_path):
    folder = cache.made("serializers", SOURCES.iterdir(), build)
    with broker_with_registry(tmp_path) as broker:

        def java(action):
            command = ["java", "-cp", ".:libs/*", "Exchange", broker.bootstrap, broker.registry]
            done = subprocess.run(
                [*command, OLD_AVRO, action],
                cwd=folder,
                capture_output=True,
                text=True,
                timeout=stretched(180),
            )
            assert done.returncode == 0, done.stderr
            return done.stdout.splitlines()

        java("write")
        app = fl.App("shop", registry=broker.registry)
        orders = app.topic("orders", value=fl.avro(Order, scale=2))
        with app.connect(broker.bootstrap) as client:
            client.send(orders, Order(Decimal("7.5"), AT, "hi"))
            with client.subscribe(orders, start="earliest", timeout="60s") as feed:
                assert [record.value for record in islice(feed, 1)] == [Order(Decimal("-1.25"), AT)]
        assert java("read") == [
            "-1.25 2026-01-02T03:04:05.006Z - COMPATIBLE",
            "7.50 2026-01-02T03:04:05.006Z hi COMPATIBLE",
        ]

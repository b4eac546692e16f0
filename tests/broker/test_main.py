"""What a broker says when it starts, or cannot: lines for people."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.main import describe_address, run_broker
from flowlog.errors import ConfigError, FlowlogError


def test_an_address_in_use_is_one_clear_error(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(FlowlogError, match=f"127.0.0.1:{port} is in use") as caught:
            run_broker({"listeners": f"PLAINTEXT://127.0.0.1:{port}", "log.dirs": str(tmp_path)})
    assert caught.value.code == "ADDRESS_IN_USE"


def test_a_data_folder_that_cannot_be_made_is_one_clear_error(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.write_text("not a folder")
    with pytest.raises(FlowlogError, match="file") as caught:
        run_broker({"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": str(blocked / "data")})
    assert caught.value.code == "STORAGE"


def test_an_unknown_setting_stops_the_start() -> None:
    with pytest.raises(ConfigError, match=r"num\.partition"):
        run_broker({"num.partition": "3"})


@pytest.mark.parametrize(
    ("advertised", "host", "shown"),
    [
        pytest.param("", "127.0.0.1", "127.0.0.1:9092", id="one address"),
        pytest.param("", "::1", "[::1]:9092", id="version 6"),
        pytest.param(
            "",
            "0.0.0.0",
            "0.0.0.0:9092 (every address of this machine, here 127.0.0.1:9092)",
            id="all addresses",
        ),
        pytest.param(
            "PLAINTEXT://kafka.example:29092",
            "0.0.0.0",
            "0.0.0.0:9092 (every address of this machine, here 127.0.0.1:9092; "
            "clients are told kafka.example:29092)",
            id="all addresses and an advertised one",
        ),
    ],
)
def test_the_ready_line_says_where_the_broker_really_listens(
    advertised: str, host: str, shown: str
) -> None:
    given = {"advertised.listeners": advertised} if advertised else {}
    assert (
        describe_address(
            BrokerConfig.from_properties(given).client_listeners[0], host, 9092, is_named=False
        )
        == shown
    )

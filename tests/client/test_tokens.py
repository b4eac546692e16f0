"""Tokens for OAUTHBEARER, from files, commands and callbacks."""

from __future__ import annotations

import base64
import json
import pickle
import time

import pytest
from confluent_kafka import Producer

from flowlog.client.errors import ClientError
from flowlog.client.resolving import resolve_settings
from flowlog.client.settings import new_client
from flowlog.client.tokens import TokenCommand, TokenFile, with_first_token
from flowlog.config.file import load_config
from flowlog.errors import ConfigError


def jwt(expiry_s):
    claims = base64.urlsafe_b64encode(json.dumps({"exp": expiry_s}).encode()).decode()
    return f"head.{claims.rstrip('=')}.signature"


def test_a_token_file_is_read_again_and_a_jwt_gives_its_expiry(tmp_path):
    callback = TokenFile(str(tmp_path / "token"))
    for expiry_s in (4_000_000_000, 40_000_000_001):
        (tmp_path / "token").write_text(jwt(expiry_s) + "\n")
        assert callback(None) == (jwt(expiry_s), expiry_s)
    (tmp_path / "token").write_text("opaque")
    assert callback(None)[1] > time.time()


def test_a_command_of_a_profile_runs_beside_its_file_once_for_many_clients(tmp_path):
    (tmp_path / "token.sh").write_text("echo run >> runs; echo opaque")
    path = tmp_path / "flowlog.toml"
    path.write_text(
        "[profile.a.client]\nsecurity.protocol = 'sasl_ssl'\n"
        "sasl.oauthbearer.token.command = 'sh token.sh'"
    )
    properties = resolve_settings(file=load_config(path, "a", {})).properties
    assert properties["sasl.mechanism"] == "OAUTHBEARER"
    callback = pickle.loads(pickle.dumps(properties["oauth_cb"]))  # as for `app.start`
    assert [callback(None)[0] for _ in range(3)] == ["opaque"] * 3
    assert (tmp_path / "runs").read_text() == "run\n"
    assert "opaque" not in repr(callback)
    path.chmod(0o666)
    with pytest.raises(ConfigError, match="another user can change the file"):
        resolve_settings(file=load_config(path, "a", {}))


@pytest.mark.parametrize(
    ("callback", "reason"),
    [
        (TokenFile("/no/such/token"), "cannot read /no/such/token"),
        (TokenCommand("no-such-program secret"), "no-such-program: No such file"),
        (TokenCommand("sh -c 'echo secret; exit 3'"), "sh ended with exit code 3"),
        (TokenCommand("echo your secret"), "one word"),
        (TokenCommand("echo 'secret"), "unclosed quote"),
        (lambda _: ("secret", 1.0), "expired"),
        (lambda _: "secret", "must return the token and its expiry"),
        (lambda _: 1 / 0, "ZeroDivisionError"),
    ],
)
def test_a_client_without_a_token_fails_with_the_reason_and_no_secret(callback, reason):
    config = {"security.protocol": "sasl_ssl", "sasl.mechanism": "OAUTHBEARER"}
    with pytest.raises(ClientError, match=reason) as caught:
        new_client(Producer, {**config, "oauth_cb": callback})
    assert caught.value.code == "AUTH_FAILED"
    assert "secret" not in str(caught.value)


def test_a_failed_renewal_is_logged(caplog):
    tokens = [("first", time.time() + 60)]
    callback = with_first_token(lambda _: tokens.pop(), None)
    assert callback(None)[0] == "first"
    with pytest.raises(ClientError):
        callback(None)
    assert "cannot get a token: oauth_cb raised IndexError" in caplog.text

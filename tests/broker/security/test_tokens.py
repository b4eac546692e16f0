"""OAUTHBEARER: which tokens are accepted, and how the signing keys are kept."""

from __future__ import annotations

import base64
import json
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey

from flowlog.base.clock import SystemClock
from flowlog.broker.config.listeners import ListenerSettings
from flowlog.broker.embedded import Broker
from flowlog.broker.security import bearer_tokens
from flowlog.broker.security.bearer_tokens import TokenCheck
from flowlog.broker.security.mechanisms import RefusedError
from flowlog.client.admin.users import UserAdmin
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.security.stores import Store
from flowlog.security.tls import Tls, TlsSettings
from tests.broker.security.secured import AUDIENCE, ISSUER, Keys

pytestmark = pytest.mark.anyio


def checker(keys: Keys, **settings: str) -> TokenCheck:
    more = {f"sasl.oauthbearer.{name.replace('_', '.')}": text for name, text in settings.items()}
    return TokenCheck(ListenerSettings.of("SASL_SSL", keys.broker() | more), SystemClock())


@pytest.mark.parametrize(
    "claims",
    [
        {"iss": "https://other.test"},
        {"iss": None},
        {"iss": [ISSUER]},
        {"aud": "other"},
        {"aud": "flow"},
        {"aud": []},
        {"aud": None},
        {"exp": None},
        {"exp": "never"},
        {"exp": 1},
        {"exp": float("inf")},
        {"nbf": 2**40},
        {"sub": None},
        {"sub": " "},
        {"sub": 7},
    ],
    ids=str,
)
async def test_a_token_with_a_wrong_claim_is_refused(keys, claims: dict) -> None:
    with pytest.raises(RefusedError):
        await checker(keys).check(keys.token(**claims).encode())


async def test_a_token_needs_the_issuers_signature_in_an_allowed_algorithm(keys) -> None:
    def part(value: object) -> str:
        return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")

    claims = {"sub": "admin", "iss": ISSUER, "aud": AUDIENCE, "exp": 2**40}
    head, _, signature = keys.token().split(".")
    public = json.dumps(keys.signing_key.as_dict(private=False))
    for token in (
        f"{part({'alg': 'none'})}.{part(claims)}.",
        f"{head}.{part(claims)}.{signature}",
        f"{part([])}.{part(claims)}.{signature}",
        f"{part({'alg': 'ES256', 'kid': {}})}.{part(claims)}.{signature}",
        jwt.encode({"alg": "ES256", "kid": "first"}, claims, ECKey.generate_key("P-256")),
        jwt.encode({"alg": "HS256", "kid": "first"}, claims, OctKey.import_key(public)),
        "a.b",
    ):
        with pytest.raises(RefusedError):
            await checker(keys).check(token.encode())
    with pytest.raises(RefusedError):
        await checker(keys, allowed_algorithms="RS256").check(keys.token().encode())


async def test_the_user_may_be_in_another_claim_and_the_audience_in_a_list(keys) -> None:
    token = keys.token(client_id="billing", aud=["other", AUDIENCE])
    assert (await checker(keys, sub_claim_name="client_id").check(token.encode())).user == "billing"


async def test_new_keys_are_read_and_a_bad_file_keeps_the_old(
    tmp_path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(bearer_tokens, "RETRY_MS", 0)
    keys = Keys(tmp_path)
    tokens, old = checker(keys), keys.token().encode()
    keys.new_signing_key("second")
    assert await tokens.check(keys.token().encode())
    keys.write("jwks.json", "{")
    with pytest.raises(RefusedError, match="key is unknown"):
        await tokens.check(old)
    assert "cannot load the signing keys" in caplog.text
    assert await tokens.check(keys.token().encode())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"expected_issuer": ""}, "without sasl.oauthbearer.expected.issuer"),
        ({"expected_audience": ""}, "without sasl.oauthbearer.expected.audience"),
        ({"jwks_endpoint_url": ""}, "without sasl.oauthbearer.jwks.endpoint.url"),
        ({"jwks_endpoint_url": "http://issuer.test/keys"}, "must be an https: or file: URL"),
        ({"jwks_endpoint_url": "file:missing.json"}, "cannot load the signing keys"),
    ],
)
def test_a_listener_must_pin_its_issuer(keys, settings: dict, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        checker(keys, **settings)


@pytest.fixture
def provider(keys, request):
    """An OAuth provider on loopback: signing keys by GET, tokens by POST."""
    scheme = getattr(request, "param", "http")

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.respond(200, Path(keys.jwks).read_text())

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            is_known = base64.b64decode(self.headers["Authorization"][6:]) == b"app:app-secret"
            token = {"access_token": keys.token("app"), "expires_in": 600}
            self.respond(200, json.dumps(token)) if is_known else self.respond(401, "")

        def respond(self, status: int, body: str) -> None:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if scheme == "https":
            context = Tls(TlsSettings(key_store=Store(keys.node)), is_server=True).current()
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"{scheme}://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("provider", ["https"], indirect=True)
async def test_a_provider_that_is_not_trusted_is_logged_as_that(keys, provider, caplog) -> None:
    with pytest.raises(RefusedError):
        await checker(keys, jwks_endpoint_url=provider).check(keys.token().encode())
    assert "certificate verify failed" in caplog.text
    settings = keys.broker() | {
        "sasl.oauthbearer.jwks.endpoint.url": provider,
        "sasl.jaas.config": f'OAuthBearerLoginModule required ssl.truststore.location="{keys.ca}";',
    }
    tokens = TokenCheck(ListenerSettings.of("SASL_SSL", settings), SystemClock())
    assert (await tokens.check(keys.token().encode())).user == "alice"


def test_keys_and_tokens_come_from_a_provider(keys, provider: str) -> None:
    def users(bootstrap: str, **more: object) -> dict:
        settings = keys.client("OAUTHBEARER") | {"oauth_cb": None} | oidc | more
        with closing(UserAdmin(ClientSettings(bootstrap, settings))) as admin:
            return admin.users()

    oidc = {
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": provider,
        "sasl.oauthbearer.client.id": "app",
        "sasl.oauthbearer.client.secret": "app-secret",
    }
    with Broker(
        properties=keys.broker() | {"sasl.oauthbearer.jwks.endpoint.url": provider}
    ) as broker:
        assert "alice" in users(broker.bootstrap)
        for more, message in (
            ({"sasl.oauthbearer.client.secret": "wrong"}, "HTTP status 401"),
            ({"oauth_cb": lambda _: (keys.token(aud="other"), time.time() + 60)}, "invalid OAUTH"),
            ({"oauth_cb": lambda _: 1 / 0}, "oauth_cb raised ZeroDivisionError"),
        ):
            with pytest.raises(ClientError, match=message) as refused:
                users(broker.bootstrap, **more)
            assert refused.value.code == "AUTH_FAILED"

"""Whatever fails on the way to S3 is an `ObjectStoreError`, and ends when its cause does."""

import json
import os
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import sha1

import pytest

from flowlog.base.object_store import ObjectStoreError, bucket
from flowlog.base.object_store.places import open_store
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.main import main
from flowlog.security.authority import Authority
from tests.broker.tiering.operating import CREATE, problems, tiered_broker, wait_offloaded
from tests.servers.firewall import own_network
from tests.servers.s3_mock import EXPIRED, KEYS, VALID, S3Mock
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough

PLACE = "s3://bucket/p"


@pytest.fixture
def s3(tmp_path, monkeypatch):
    """Every service of AWS is the mock, and there are no credentials."""
    for name in [one for one in os.environ if one.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(bucket, "RECONNECT_S", 0)
    with S3Mock() as mock:
        for name, text in {
            "HOME": tmp_path,
            "BOTO_CONFIG": tmp_path / "none",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": mock.url,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_CONFIG_FILE": tmp_path / "config",
            "AWS_SHARED_CREDENTIALS_FILE": tmp_path / "credentials",
        }.items():
            monkeypatch.setenv(name, str(text))
        mock.objects["p/one"] = b"content"
        yield mock


@pytest.fixture
def keys(s3, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")


def check_waits(repair):
    """No failure may pass for a missing object, nor for a lasting one."""
    with closing(open_store(PLACE, fails_fast=True)) as store:
        with pytest.raises(ObjectStoreError) as failed:
            store.read_range("one", 0, 3)
        assert not failed.value.is_lasting
        repair()
        assert store.read_range("one", 0, 3) == b"con"


@pytest.fixture
def firewall():
    with own_network() as firewall:
        yield firewall


def test_a_firewall_that_forgets_all_connections_costs_one_timeout(
    firewall, s3, keys, monkeypatch, caplog
):
    monkeypatch.setattr(bucket, "FAST_READ_TIMEOUT_S", stretched(2))
    together, timeouts = threading.Barrier(4), []
    with closing(open_store(PLACE, fails_fast=True)) as store, ThreadPoolExecutor(4) as threads:

        def wait_for_the_others(_handler):
            together.wait(stretched(60))

        def read_on_four_connections():
            s3.refusal = wait_for_the_others
            assert set(threads.map(store.read_durable, 4 * ["one"])) == {b"content"}
            s3.refusal = lambda _: None

        store._client.meta.events.register(
            "response-received.s3", lambda exception, **_: exception and timeouts.append(exception)
        )
        read_on_four_connections()
        firewall.forget(s3.server_port)
        assert store.read_durable("one") == b"content"
        read_on_four_connections()
    assert len(timeouts) == 1
    assert f"{PLACE} has not answered in time" in caplog.text


def process_output(expiration):
    return json.dumps(KEYS | {"Version": 1, "SessionToken": "token", "Expiration": expiration})


@pytest.mark.parametrize("output", [process_output(EXPIRED), "not JSON", None])
def test_a_process_gives_its_keys_late(s3, tmp_path, output):
    file = tmp_path / "output"
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {file}")
    if output:
        file.write_text(output)
    check_waits(lambda: file.write_text(process_output(VALID)))


def test_a_container_gets_its_token_late(s3, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.url}/credentials")
    monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(tmp_path / "token"))
    check_waits(lambda: (tmp_path / "token").write_text("token"))


@pytest.mark.parametrize("lacks_token", [True, False])
def test_a_role_is_granted_late(s3, tmp_path, monkeypatch, lacks_token):
    token = tmp_path / "token"
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/broker")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token))
    if lacks_token:
        check_waits(lambda: token.write_text("token"))
    else:
        token.write_text("token")
        s3.expiration = None
        check_waits(lambda: setattr(s3, "expiration", VALID))


def test_a_single_sign_on_comes_late(s3, tmp_path, monkeypatch):
    monkeypatch.setattr("botocore.credentials.SSOProvider._SSO_TOKEN_CACHE_DIR", str(tmp_path))
    names = {"start_url": s3.url, "region": "us-east-1", "account_id": "1", "role_name": "broker"}
    lines = (f"sso_{name} = {text}\n" for name, text in names.items())
    (tmp_path / "config").write_text("[default]\n" + "".join(lines))
    cached = tmp_path / f"{sha1(s3.url.encode(), usedforsecurity=False).hexdigest()}.json"
    check_waits(lambda: cached.write_text(json.dumps({"accessToken": "a", "expiresAt": VALID})))


@pytest.mark.parametrize("has_expired_keys", [True, False])
def test_a_file_gets_its_keys_late(s3, tmp_path, has_expired_keys):
    def write(key):
        text = f"[default]\naws_access_key_id = {key}\naws_secret_access_key = secret"
        (tmp_path / "credentials").write_text(text)

    s3.refusal = lambda one: "=old/" in one.headers["Authorization"] and (400, "ExpiredToken")
    if has_expired_keys:
        write("old")
    check_waits(lambda: write("new"))


def test_wrong_settings_are_refused_at_once(s3, monkeypatch):
    for name, text in ("AWS_ENDPOINT_URL", "no url"), ("AWS_PROFILE", "unknown"):
        monkeypatch.setenv(name, text)
        with pytest.raises(ObjectStoreError) as refused:
            open_store(PLACE)
        assert refused.value.is_lasting


def test_a_damaged_tls_record_fails_one_read(keys, tmp_path):
    authority, tls = Authority.create(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "ca.pem").write_text(authority.pem)
    (tmp_path / "s3.pem").write_text(authority.issue("s3", ["127.0.0.1"]))
    tls.load_cert_chain(tmp_path / "s3.pem")

    def damage(handler, _body):
        s3.send_body, handler.close_connection = intact, True
        os.write(handler.connection.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))

    with S3Mock(tls) as s3:
        s3.objects["p/one"], intact = b"content", s3.send_body
        settings = {"endpoint_url": s3.url, "verify": str(tmp_path / "ca.pem")}
        with closing(open_store(PLACE, settings)) as store:
            for read in store.read_durable, lambda path: store.read_range(path, 0, 3):
                s3.send_body = damage
                with pytest.raises(ObjectStoreError, match="SSLError"):
                    read("one")
            s3.send_body = damage
            assert list(store.read("one")) == [b"content"]


def fill(broker, tmp_path):
    (tmp_path / "lines").write_text("x" * 600)
    assert main([*CREATE, "-p", "1", "-b", broker.bootstrap]) == 0
    for _ in range(4):
        assert main(["produce", "events", str(tmp_path / "lines"), "-b", broker.bootstrap]) == 0


@pytest.mark.parametrize("header", ["If-Match", "If-None-Match"])
def test_a_store_that_ignores_a_condition_is_refused(s3, keys, tmp_path, capsys, header):
    s3.ignored = [header]
    with tiered_broker(tmp_path / "data", PLACE) as broker:
        fill(broker, tmp_path)
        wait_until(lambda: problems(broker.bootstrap), what="the refusal")
        assert main(["doctor", "-b", broker.bootstrap]) == ExitCode.UNHEALTHY
        assert f"ignores {header}" in " ".join(capsys.readouterr().out.split())
        assert s3.objects.keys() == {"p/one", "p/owner"}
        s3.ignored = ()
        wait_offloaded(broker.bootstrap, 3)


def test_uploads_go_on_with_one_write_a_second_to_a_key(s3, keys, tmp_path, monkeypatch):
    """Here a second passes only while a writer waits for it."""
    written = set()

    def refusal(request):
        if request.command != "GET":
            if request.key in written:
                return 429, "TooManyRequests"
            written.add(request.key)
        return None

    s3.refusal = refusal
    monkeypatch.setattr(bucket, "sleep", lambda seconds: seconds >= 1 and written.clear())
    with tiered_broker(tmp_path / "data", PLACE) as broker:
        fill(broker, tmp_path)
        wait_offloaded(broker.bootstrap, 3)

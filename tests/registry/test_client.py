"""The client, and what an app does while the registry is away."""

import asyncio
from base64 import b64encode

import pytest
from starlette.responses import JSONResponse, PlainTextResponse, RedirectResponse

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.config.sections import HttpSettings
from flowlog.registry.errors import RegistryError
from flowlog.registry.schemas import Schema
from flowlog.registry.waiting import without_blocking
from flowlog.security.authority import Authority
from flowlog.streams.connection.line import Line
from tests.registry.serving import Gate, serving

INT = Schema('"int"')


@pytest.fixture(scope="module")
def server():
    with serving(wrap=(gate := Gate())) as http:
        fl.Registry(http.url).register("a", INT)
        yield gate, http.url


@pytest.fixture
def gate(server):
    vars(server[0]).update(vars(Gate()))
    return server[0]


@pytest.fixture
def url(server):
    return server[1]


def test_only_the_registrys_own_word_makes_a_schema_unknown(gate, url):
    with pytest.raises(ValueError, match="no schema with the id 2"):
        fl.Registry(url).schema(2)
    for gate.response, code in [
        (PlainTextResponse("Not Found", 404), "REGISTRY_REFUSED"),
        (JSONResponse({"error_code": 401}, 401), "REGISTRY_REFUSED"),
        (RedirectResponse(f"{url}/schemas/ids/1"), "REGISTRY_REFUSED"),
        (PlainTextResponse("<html>"), "REGISTRY_UNAVAILABLE"),
        (JSONResponse({"error_code": 50001}, 500), "REGISTRY_UNAVAILABLE"),
    ]:
        with pytest.raises(RegistryError) as raised:
            fl.Registry(url, timeout_s=0.1 if "UNAV" in code else 30).schema(1)
        assert raised.value.code == code


def test_it_logs_in_and_shows_no_password(gate, url, monkeypatch):
    with_login = fl.Registry(url.replace("//", "//ada:p%40ss@"))
    with_login.schema(1), with_login.schema(1)
    monkeypatch.setenv("FLOWLOG_REGISTRY_TOKEN", "first")
    fl.Registry(url).schema(1)
    fl.Registry(url, token=lambda: "second").schema(1)
    assert gate.logins == [b"Basic " + b64encode(b"ada:p@ss"), b"Bearer first", b"Bearer second"]
    gate.response = PlainTextResponse("no", 403)
    with pytest.raises(RegistryError) as raised:
        with_login.schema(2)
    assert "ada" not in f"{raised.value} {with_login}"


def test_it_passes_the_tls_and_the_login_of_flowlogs_port(tmp_path):
    authority, token = Authority.create(), "t" * 32
    (certificate := tmp_path / "http.pem").write_text(authority.issue("http", ["127.0.0.1"]))
    (ca := tmp_path / "ca.pem").write_text(authority.pem)
    with serving(access=HttpSettings(token=token, certificate=str(certificate))) as http:
        assert fl.Registry(http.url, token=token, ca=str(ca)).register("a", INT) == 1
        assert fl.Registry(http.url.replace("//", f"//app:{token}@"), ca=str(ca)).schema(1)
        with pytest.raises(RegistryError, match="not trusted"):
            fl.Registry(http.url, token=token).schema(1)
        with pytest.raises(RegistryError, match="status 401"):
            fl.Registry(http.url, ca=str(ca)).schema(1)


def test_it_tries_the_next_address(gate, url):
    assert fl.Registry(f"http://127.0.0.1:{free_ports(1)[0]},{url}").schema(1).text == '"int"'


def test_it_can_be_told_not_to_register(gate, url):
    assert fl.Registry(url).register("a", INT, may_add=False) == 1
    with pytest.raises(RegistryError, match="does not have the schema"):
        fl.Registry(url).register("b", INT, may_add=False)


def test_an_event_loop_runs_on_while_the_registry_is_away(gate, url):
    gate.response = PlainTextResponse("away", 503)
    registry = fl.Registry(url)

    def ask():
        return without_blocking(lambda: registry.schema(1))

    async def main():
        calls = [asyncio.create_task(Line().call(ask)) for _ in "ab"]
        while not gate.refused_count:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        gate.response = None
        return [one.text for one in await asyncio.gather(*calls)]

    assert asyncio.run(main()) == ['"int"'] * 2


def test_a_missing_registry_is_named(monkeypatch):
    monkeypatch.delenv("FLOWLOG_REGISTRY", raising=False)
    topic = fl.App("shop").topic("in", value=fl.avro(int))
    with pytest.raises(RegistryError) as raised:
        topic.value_serde.encode(1)
    assert "FLOWLOG_REGISTRY" in raised.value.hint

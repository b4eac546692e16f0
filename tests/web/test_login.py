"""The token, the login page, the limit on tries and TLS, for the server and for our own client."""

import logging
from contextlib import ExitStack

import httpx
import pytest
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from flowlog.config.file import load_config
from flowlog.config.sections import HttpSettings, http_settings
from flowlog.errors import ConfigError
from flowlog.security import failed_tries, tls
from flowlog.security.authority import Authority
from flowlog.web import client as web_client
from flowlog.web import login, server
from flowlog.web.client import AccessError, open_request
from flowlog.web.login import Login
from flowlog.web.server import WebServer

TOKEN, OTHER = "first-token-0123456789", "other-token-0123456789"
BROWSER = {"accept": "text/html", "user-agent": "Mozilla/5.0"}
APP = Starlette(
    routes=[Route("/{path:path}", lambda _: PlainTextResponse("inside"), methods=["GET", "POST"])]
)


def bearer(token):
    return {"authorization": f"Bearer {token}"}


class Site:
    """The login before `APP`, with a token file and a clock of its own."""

    def __init__(self, folder):
        self.now_s = 0.0
        self.file = folder / "token"
        self.file.write_text(TOKEN + "\n")
        self.app = Login(APP, HttpSettings(token_file=str(self.file)), clock=lambda: self.now_s)

    def visitor(self, host="192.0.2.1", url="http://site"):
        transport = httpx.ASGITransport(self.app, client=(host, 1))
        return httpx.AsyncClient(transport=transport, base_url=url)


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.anyio
@pytest.mark.parametrize("method", ["GET", "POST", "HEAD", "OPTIONS", "DELETE"])
@pytest.mark.parametrize(
    "header",
    [b"", b"Bearer", b"Bearer ", b"Basic !", b"Basic /w==", b"Basic \xff", b"Bearer \xff"]
    + [text.encode() for text in (TOKEN, f"Bearer {TOKEN[:-1]}", f"Bearer {TOKEN}0")],
)
async def test_no_path_but_the_probes_is_served_without_the_token(site, method, header):
    visitor = site.visitor()
    for path in ("/", "/metrics", "/v1/tables", "/healthz/", "/healthz%2F..%2Fmetrics", "//readyz"):
        url = f"http://site{path}"
        response = await visitor.request(method, url, headers={b"authorization": header})
        assert response.status_code == 401, path
        assert TOKEN not in response.text
    assert (await visitor.get("/healthz")).text == (await visitor.get("/readyz")).text == "inside"


@pytest.mark.anyio
async def test_programs_send_the_token_as_bearer_or_as_a_password(site):
    visitor = site.visitor()
    assert (await visitor.get("/", headers=bearer(TOKEN))).text == "inside"
    assert (await visitor.get("/", auth=("anyone", TOKEN))).text == "inside"
    assert "Basic" in (await visitor.get("/")).headers["www-authenticate"]


@pytest.mark.anyio
@pytest.mark.parametrize("ending", ["logout", "time", "new token"])
async def test_a_browser_logs_in_and_stays_until_its_session_ends(site, ending):
    visitor = site.visitor(url="https://site")
    page = await visitor.get("/topics?a=1&b=<", headers=BROWSER)
    assert (page.status_code, 'value="/topics?a=1&amp;b=%3C"' in page.text) == (401, True)
    assert "Basic" not in page.headers["www-authenticate"]
    wrong = await visitor.post("/login", data={"token": OTHER}, headers=BROWSER)
    assert "The token is wrong" in wrong.text
    assert not visitor.cookies
    done = await visitor.post("/login", data={"token": TOKEN, "next": "/topics"})
    assert done.headers["location"] == "/topics"
    cookie, *attributes = done.headers["set-cookie"].split("; ")
    assert {"HttpOnly", "SameSite=strict", "Secure"} <= set(attributes)
    assert TOKEN not in cookie
    assert (await visitor.get("/topics")).text == "inside"
    if ending == "logout":
        await visitor.post("/logout")
    elif ending == "time":
        site.now_s += login.SESSION_S
    else:
        site.file.write_text(OTHER)
        site.now_s += login.RELOAD_S
    assert (await visitor.get("/topics", headers={"cookie": cookie})).status_code == 401


@pytest.mark.anyio
@pytest.mark.parametrize("target", ["//a.example", "/\\a.example", "https://a.example", "/\t/a"])
async def test_a_login_leads_to_no_other_site(site, target):
    done = await site.visitor().post("/login", data={"token": TOKEN, "next": target})
    assert done.headers["location"] == "/"


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("host", "neighbour", "stranger"),
    [("192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2", "2001:db9::1")],
)
async def test_guessing_is_stopped_for_a_minute_and_for_that_client(
    site, host, neighbour, stranger, caplog
):
    async def status(host, token):
        return (await site.visitor(host).get("/", headers=bearer(token))).status_code

    assert {await status(host, OTHER) for _ in range(2 * failed_tries.TRIES_MAX)} == {401}
    assert await status(host, TOKEN) == 200, "repeating an old token is no guessing"
    assert {await status(host, f"guess{n}") for n in range(failed_tries.TRIES_MAX - 1)} == {401}
    assert [await status(one, TOKEN) for one in (host, neighbour, stranger)] == [429, 429, 200]
    assert (await site.visitor(host).post("/login", data={"token": TOKEN})).status_code == 429
    site.now_s += failed_tries.TRIES_WINDOW_S
    assert await status(host, TOKEN) == 200
    assert "wrong token" in caplog.text
    assert OTHER not in caplog.text


@pytest.mark.anyio
async def test_each_line_of_the_file_is_a_token_and_a_broken_file_changes_nothing(site):
    async def accepted(text):
        site.file.write_text(text)
        site.now_s += login.RELOAD_S
        visitor = site.visitor()
        return [(await visitor.get("/", headers=bearer(t))).is_success for t in (TOKEN, OTHER)]

    assert await accepted(f"{TOKEN}\r\n{OTHER}\r\n") == [True, True]
    assert await accepted(OTHER) == [False, True]
    assert await accepted("") == await accepted("short") == [False, True]


@pytest.mark.parametrize(
    ("access", "message"),
    [
        (HttpSettings(token="short"), "16 or more"),
        (HttpSettings(token=" " * 20), "16 or more"),
        (HttpSettings(token_file="/no/such/file"), "cannot read"),
        (HttpSettings(certificate="/no/such/file"), "cannot load"),
    ],
)
def test_a_server_does_not_start_half_protected(access, message):
    with pytest.raises(ConfigError, match=message):
        WebServer("127.0.0.1:0", access=access)


def test_a_token_in_the_environment_overrides_the_files_token_file(tmp_path):
    (tmp_path / "flowlog.toml").write_text("[http]\ntoken_file = 'gone'\nca = 'ca.pem'")
    found = http_settings(load_config(tmp_path / "flowlog.toml", "", {"FLOWLOG_HTTP_TOKEN": TOKEN}))
    assert found == HttpSettings(token=TOKEN, ca=str(tmp_path / "ca.pem"))
    assert TOKEN not in repr(found)


@pytest.fixture
def serve():
    def serve(**access):
        started = WebServer("127.0.0.1:0", access=HttpSettings(**access))
        started.start(APP)
        running.callback(started.stop)
        return started.url

    with ExitStack() as running:
        yield serve


def get(address, **access):
    with open_request(HttpSettings(**access), address, "GET", "/", timeout_s=60) as response:
        return response.read()


def test_our_client_checks_the_certificate_which_the_server_reloads(serve, tmp_path, monkeypatch):
    monkeypatch.setattr(tls, "CHECK_S", 0.0)
    ours, theirs = Authority.create("ours"), Authority.create("theirs")
    certificate, ca = tmp_path / "http.pem", tmp_path / "ca.pem"
    certificate.write_text(ours.issue("worker", ["127.0.0.1"]))
    ca.write_text(ours.pem)
    url = serve(token=TOKEN, certificate=str(certificate))
    assert get(url, token=TOKEN, ca=str(ca)) == b"inside"
    with pytest.raises(AccessError, match="needs a token: none is configured"):
        get(url, ca=str(ca))
    with pytest.raises(AccessError, match="does not accept the token"):
        get(url, token=OTHER, ca=str(ca))
    certificate.write_text(ours.issue("worker", ["workers.example"]))
    with pytest.raises(AccessError, match=r"not valid for '127\.0\.0\.1'"):
        get(url, token=TOKEN, ca=str(ca))
    assert get(url, token=TOKEN, ca=str(ca), server_name="workers.example") == b"inside"
    certificate.write_text(theirs.issue("worker", ["127.0.0.1"]))
    with pytest.raises(AccessError, match=r"certificate .* is not accepted"):
        get(url, token=TOKEN, ca=str(ca))


def test_clear_text_beyond_loopback_is_warned_of_and_refused_where_tls_is_set_up(
    serve, monkeypatch, caplog
):
    for module in (server, web_client):
        monkeypatch.setattr(module, "is_loopback", lambda _: False)
    with caplog.at_level(logging.WARNING):
        with pytest.raises(ConfigError, match="accepts remote connections without a token"):
            serve()
        assert get(serve(insecure=True)) == b"inside"
        url = serve(token=TOKEN)
        assert "gets its token in clear text" in caplog.text
        assert get(url, token=TOKEN) == b"inside"
        assert f"the token goes to {url} in clear text" in caplog.text
    with pytest.raises(AccessError, match="it does not use TLS, so it was not sent"):
        get(url, token=TOKEN, ca="ca.pem")
    with pytest.raises(AccessError, match="does not use TLS"):
        get(url.replace("http", "https"), token=TOKEN)

"""Who may change something, and what the browser is allowed to load."""

import gzip
import re

import httpx
import pytest

from flowlog.base.ports import free_port
from flowlog.client.settings import ClientSettings
from flowlog.console import assets
from flowlog.console.mount import MODE_VARIABLE, MountedConsole, chosen_mode, serving
from flowlog.errors import ConfigError
from flowlog.web.server import WebServer
from tests.waiting import stretched

pytestmark = pytest.mark.e2e

CREATE = "/api/v1/topics/create?execute=true"


@pytest.fixture(scope="module")
def port():
    """A loopback port that serves whichever console a test gives it."""
    server = WebServer("127.0.0.1:0")

    async def app(*call):
        await app.console(*call)

    server.start(app)
    with httpx.Client(base_url=server.url, trust_env=False, timeout=stretched(60)) as app.http:
        yield app
    server.stop()


@pytest.mark.parametrize(
    ("mode", "listens_at", "headers", "is_allowed"),
    [
        ("auto", "127.0.0.1", {}, True),
        ("auto", "::1", {"host": "localhost:6060"}, True),
        ("auto", "0.0.0.0", {}, False),
        ("auto", "192.0.2.1", {}, False),
        ("auto", "127.0.0.1", {"x-forwarded-for": "192.0.2.1"}, False),
        ("auto", "127.0.0.1", {"host": "192.0.2.1"}, False),
        ("read-only", "127.0.0.1", {}, False),
        ("read-write", "0.0.0.0", {"x-forwarded-for": "192.0.2.1"}, True),
    ],
)
def test_changes_need_loopback_or_a_flag(
    port, cluster, flowlog_topic, mode, listens_at, headers, is_allowed
):
    name = flowlog_topic()
    port.console = MountedConsole(cluster.settings, mode=mode, host=listens_at)
    try:
        path, request = "/api/v1/topics/delete", {"json": {"name": name}, "headers": headers}
        assert "flowlog topics delete" in port.http.post(path, **request).json()["command"]
        response = port.http.post(f"{path}?execute=true", **request)
    finally:
        port.console.close()
    assert response.status_code == (200 if is_allowed else 403)
    assert (name in cluster.topic_names()) != is_allowed


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": "http://other.example"}, 403),
        ({"sec-fetch-site": "cross-site"}, 403),
        ({"host": "other.example"}, 403),
        ({"content-type": "text/plain"}, 400),
    ],
)
def test_another_site_changes_nothing(api, cluster, headers, status):
    assert api.http.post(CREATE, json={"name": "forged"}, headers=headers).status_code == status
    assert api.http.get(f"{CREATE}&name=forged").status_code == 405
    assert "forged" not in cluster.topic_names()


def test_a_mode_that_is_misspelled_is_refused(monkeypatch):
    monkeypatch.setenv(MODE_VARIABLE, "readonly")
    with pytest.raises(ConfigError, match="readonly is not a mode"):
        chosen_mode()


def test_the_page_is_served_under_a_strict_policy_and_revalidated(api):
    page = api.http.get("/")
    policy = page.headers["content-security-policy"]
    assert "default-src 'self'" in policy
    assert "require-trusted-types-for 'script'" in policy
    assert "unsafe" not in policy
    assert api.http.get("/", headers={"if-none-match": page.headers["etag"]}).status_code == 304
    assert api.http.get("/console/main.js").headers["content-type"].startswith("text/javascript")
    assert api.http.get("/console/%2e%2e/app.py").status_code == 404


def test_the_assets_are_small_and_name_no_other_host():
    files = [path for path in assets.FOLDER.rglob("*") if path.is_file()]
    assert sum(len(gzip.compress(path.read_bytes(), 6)) for path in files) < 600_000
    for path in files:
        if "vendor" not in path.relative_to(assets.FOLDER).parts and path.suffix != ".svg":
            assert not re.search(r"https?://|innerHTML", path.read_text(), re.IGNORECASE), path


def test_without_a_cluster_the_page_loads_and_says_so():
    with (
        serving(ClientSettings(f"127.0.0.1:{free_port()}"), "127.0.0.1:0", mode="auto") as url,
        httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)) as http,
    ):
        assert http.get("/").status_code == 200
        for path in ("home", "topics", "groups", "transactions"):
            response = http.get(f"/api/v1/{path}")
            assert (response.status_code, response.json()["code"]) == (503, "CANNOT_CONNECT")
        assert http.get("/api/v1/status").json()["failure"]["code"] == "CANNOT_CONNECT"

"""Each extra, installed alone, runs what the docs promise of it."""

import inspect
import json
import re
import shutil
import sys
import tomllib
from pathlib import Path

import pytest

from tests.extras import programs
from tests.servers.mosquitto import Mosquitto
from tests.servers.postgres import PostgresServer
from tests.servers.s3 import S3Server
from tests.test_packaging import ROOT, build, copy_source, run

DECLARED = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
EXTRAS = DECLARED.keys() - {"all", "dev", "docs", "test"}
IN_CI = {"iceberg"}
"""The others are marked `slow`."""


def test_each_extra_has_a_program_and_a_row_in_the_docs_and_is_in_all():
    assert [extra for extra in EXTRAS if not programs.PROMISES.get(extra)] == []
    rows = re.findall(r"^\| `(\w+)` \|", (ROOT / "docs/install.md").read_text(), re.MULTILINE)
    assert set(rows) - {"all"} == EXTRAS - {"examples"}
    assert set(DECLARED["all"]) == {f"flowlog[{extra}]" for extra in EXTRAS - {"examples"}}


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    yield (folder := tmp_path_factory.mktemp("extras"))
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def wheel(home):
    return build(copy_source(home), "wheel", "cc")[0]


@pytest.fixture(scope="module")
def s3():
    with S3Server() as server:
        yield server.settings


@pytest.fixture
def mqtt(tmp_path):
    with Mosquitto(tmp_path) as server:
        yield server.url


@pytest.fixture
def postgres():
    with PostgresServer(wal_level="logical") as server:
        yield server.url


@pytest.fixture
def mariadb():
    from tests.servers.mariadb import MariaDbServer

    with MariaDbServer() as server:
        with server.connect() as connection, connection.cursor() as cursor:
            cursor.execute("CREATE DATABASE shop")
        yield f"{server.url}/shop"


def install_alone(extra, wheel, home):
    """Each new environment has the path of the last, so that they share their bytecode."""
    uv, python = Path(sys.executable).with_name("uv"), home / "venv/bin/python"
    run(uv, "venv", "--clear", "--python", sys.executable, "venv", cwd=home)
    locked = "--constraint", ROOT / "requirements-dev.lock"
    command = uv, "pip", "install", "--python", python, *locked, f"{wheel}[{extra}]"
    try:
        run(*command, "--offline", cwd=home)
    except AssertionError:  # uv's cache lacks a package.
        run(*command, cwd=home)
    return python


@pytest.mark.parametrize(
    "extra",
    [
        pytest.param(one, marks=pytest.mark.servers if one in IN_CI else pytest.mark.slow)
        for one in sorted(EXTRAS)
    ],
)
def test_an_extra_alone_keeps_its_promises(extra, wheel, home, tmp_path, request):
    python = install_alone(extra, wheel, home)
    for program in programs.PROMISES[extra]:
        servers = map(request.getfixturevalue, inspect.signature(program).parameters)
        (folder := tmp_path / program.__name__).mkdir()
        run(
            *(python, programs.__file__, program.__name__, *map(json.dumps, servers)),
            cwd=folder,
            HOME=str(folder),
            PYTHONPATH="",
            PYTHONDONTWRITEBYTECODE="",
            PYTHONPYCACHEPREFIX=str(home / "bytecode"),
        )

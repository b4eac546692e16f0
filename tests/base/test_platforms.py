"""A failure on a platform that is not supported says so. Mocks stand in for those platforms."""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.base import platforms
from flowlog.cli.common.exits import error_lines
from flowlog.errors import ConfigError

ROOT = Path(__file__).parents[2]


@pytest.fixture
def run_on(monkeypatch):
    def run_on(name="linux", libc="glibc", python="cpython", version=(3, 14), has_gil=True):
        implementation = SimpleNamespace(name=python)
        system = SimpleNamespace(platform=name, implementation=implementation, version_info=version)
        monkeypatch.setattr(platforms, "sys", system)
        monkeypatch.setattr(platforms, "sysconfig", Mock(get_config_var=lambda _: not has_gil))
        monkeypatch.setattr(
            platforms, "platform", Mock(libc_ver=lambda: (libc, ""), system=lambda: "FreeBSD")
        )

    return run_on


@pytest.mark.parametrize(
    ("platform", "said"),
    [
        ({"name": "win32"}, "WSL 2"),
        ({"libc": ""}, "Alpine"),
        ({"libc": "musl"}, "Alpine"),
        ({"name": "freebsd14"}, "FreeBSD"),
        ({"python": "pypy"}, "CPython"),
        ({"has_gil": False}, "GIL"),
        ({"version": (3, 15)}, "Python 3.15"),
    ],
)
def test_a_command_names_the_platform_instead_of_a_bug(run_on, platform, said):
    run_on(**platform)
    first, hint = error_lines(ModuleNotFoundError("No module named 'fcntl'"))
    assert re.fullmatch(rf"error\[UNSUPPORTED_PLATFORM\]: .*{said}.*fcntl.*", first)
    assert platforms.SUPPORTED in hint


@pytest.mark.parametrize("platform", [{}, {"name": "darwin", "libc": ""}])
def test_a_failure_on_a_supported_platform_is_a_bug(run_on, platform):
    run_on(**platform)
    assert error_lines(KeyError("x"))[0].startswith("error[INTERNAL]")
    with pytest.raises(KeyError) as raised, platforms.naming_platform():
        raise KeyError("x")
    assert not hasattr(raised.value, "__notes__")


def test_the_broker_as_a_library_on_windows(run_on, monkeypatch):
    run_on("win32")
    monkeypatch.delitem(vars(fl), "Broker", raising=False)
    monkeypatch.setitem(sys.modules, "flowlog.broker.embedded", None)  # It needs fcntl.
    with pytest.raises(ImportError) as raised:
        fl.Broker  # noqa: B018 - the first use imports it
    assert "error[UNSUPPORTED_PLATFORM]: Windows" in raised.value.__notes__[0]


@pytest.mark.e2e
def test_an_app_as_a_library_on_alpine(run_on, monkeypatch, flowlog_broker, tmp_path):
    run_on(libc="")
    monkeypatch.setenv("FLOWLOG_TRANSPORT", "librdkafka")
    monkeypatch.setitem(sys.modules, "confluent_kafka", None)
    monkeypatch.setitem(sys.modules, "confluent_kafka.admin", None)
    with pytest.raises(ImportError) as raised:
        fl.App("shop").run(flowlog_broker.bootstrap, state_dir=str(tmp_path))
    [note] = raised.value.__notes__
    assert re.match(r"error\[UNSUPPORTED_PLATFORM\]: .*Alpine", note)


def test_an_expected_error_is_not_blamed_on_the_platform(run_on):
    run_on("win32")
    with pytest.raises(ConfigError) as raised:
        fl.App("shop").run("no address")
    assert raised.value.__notes__ == [f"hint: {raised.value.hint}"]


def test_the_readme_the_package_and_the_message_name_the_same_python():
    major, minor = platforms.NEWEST_PYTHON
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == f">={major}.{minor},<{major}.{minor + 1}"
    assert f"CPython {major}.{minor}," in platforms.SUPPORTED
    assert f"CPython {major}.{minor}," in (ROOT / "README.md").read_text()

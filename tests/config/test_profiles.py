"""`flowlog.toml`, its profiles and the environment, as clients, workers and brokers see them."""

from __future__ import annotations

import itertools
import logging
from pathlib import Path

import pytest

from flowlog.cli.run.broker import read_file
from flowlog.client.resolving import resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from flowlog.config.sections import DEFAULT_HTTP, NO_HTTP, WorkerSettings, worker_settings
from flowlog.errors import ConfigError

LOGIN = """
[client]
security.protocol = "sasl_ssl"
sasl.mechanism = "SCRAM-SHA-512"
sasl.username = "ada"
"""


@pytest.fixture
def config(tmp_path):
    def load(text, profile=None, **environ):
        (tmp_path / "flowlog.toml").write_text(text)
        return load_config(tmp_path / "flowlog.toml", profile, environ)

    return load


@pytest.mark.parametrize("given", list(itertools.product([False, True], repeat=3)))
def test_arguments_override_variables_which_override_the_profile_and_the_table(config, given):
    has_profile, has_variables, has_arguments = given
    text = """
    [client]
    bootstrap = ["table:1", "table:2"]
    timeout = "2s"
    client.id = "table"
    [profile.prod.client]
    bootstrap.servers = "profile:1"
    timeout = 3
    "client.id" = "profile"
    """
    environ = {"FLOWLOG_PROFILE": "prod"} if has_profile else {}
    if has_variables:
        environ |= {"FLOWLOG_BOOTSTRAP": "variable:1", "FLOWLOG_TIMEOUT": "4"}
        environ |= {"FLOWLOG_CLIENT__CLIENT_ID": "variable"}
    arguments = ("argument:1", {"client.id": "argument"}) if has_arguments else ()
    found = resolve_settings(
        *arguments, timeout_s=5 if has_arguments else None, file=config(text, **environ)
    )
    rank = max(number for number, is_given in enumerate([True, *given]) if is_given)
    source = ("table", "profile", "variable", "argument")[rank]
    assert found.bootstrap.startswith(f"{source}:1")
    assert (found.properties, found.timeout_s) == ({"client.id": source}, 2 + rank)


@pytest.mark.parametrize(
    ("text", "profile", "message", "hint"),
    [
        ("[client]\nbootstrp = 'a'", None, "unknown key 'bootstrp'", "'bootstrap'"),
        ("[client]\nsasl.usrname = 'a'", None, "unknown key 'sasl.usrname'", "'sasl.username'"),
        ("[profile.a.client]\ntimeot = 1", "a", "unknown key 'timeot'", "'timeout'"),
        ("[clients]", None, "unknown section 'clients'", "'client'"),
        ("[profiles.a.client]", None, "unknown section 'profiles'", "'profile'"),
        ("[profile.a]\nbootstrap = 'b'", None, "'profile.a.bootstrap'", "[profile.a.client]"),
        ("[profile.prod]", "prud", "no profile 'prud'", "'prod'"),
        ("profile = 'prod'", None, "profile must be a table", ""),
        ("[client]\ntimeout = 0", None, "above zero", ""),
        ("[client]\nclient.id = '${NAME}'", None, "NAME is not set", ""),
        (LOGIN, None, "no password for user 'ada'", "sasl.password.file"),
        (LOGIN + "sasl.password.file = 'gone'", None, "cannot read", ""),
        (LOGIN + "'sasl.password' = 'a'\n'sasl.password.file' = 'b'", None, "both set", ""),
    ],
)
def test_a_mistake_in_the_file_is_named(config, text, profile, message, hint):
    with pytest.raises(ConfigError, match=message) as caught:
        resolve_settings(file=config(text, profile))
    assert hint in caught.value.hint


def test_any_property_of_librdkafka_is_a_key(config):
    found = resolve_settings(file=config("[client]\nsocket.nagle.disable = true"))
    assert found.properties == {"socket.nagle.disable": "true"}


def test_a_client_does_not_need_the_variables_of_other_tables_and_profiles(config):
    text = "[broker]\nlog.dirs = '${UNSET}'\n[profile.a.client]\nsasl.password = '${UNSET}'"
    assert resolve_settings(file=config(text)) == ClientSettings()


def test_paths_start_at_the_file_and_a_secret_keeps_all_but_its_line_end(config, tmp_path):
    (tmp_path / "password").write_bytes(" pä ${X} \r\n".encode())
    text = LOGIN + "sasl.password.file = 'password'\nssl.ca.location = 'tls/ca.pem'"
    found = resolve_settings(file=config(text))
    assert found.properties["sasl.password"] == " pä ${X} "
    assert found.properties["ssl.ca.location"] == str(tmp_path / "tls/ca.pem")
    assert "sasl.password.file" not in found.properties
    assert "pä" not in repr(found)


def test_a_password_overrides_a_password_file_that_is_then_not_read(config):
    file = config(LOGIN + "sasl.password.file = 'gone'", FLOWLOG_CLIENT__SASL_PASSWORD="secret")
    assert resolve_settings(file=file).properties["sasl.password"] == "secret"
    assert "secret" not in repr(file)


def test_a_missing_password_is_asked_for(config):
    found = resolve_settings(file=config(LOGIN), ask_password=lambda user: f"of {user}")
    assert found.properties["sasl.password"] == "of ada"


def test_plaintext_leaves_the_inherited_login_and_certificates_behind(config):
    file = config(LOGIN + "sasl.password.file = 'gone'\nssl.ca.location = 'gone'\nacks = 1")
    found = resolve_settings(None, {"security.protocol": "plaintext"}, file=file)
    assert found.properties == {"acks": "1", "security.protocol": "plaintext"}


def test_a_variable_that_redirects_a_profile_is_warned_of(config, caplog):
    file = config("[profile.prod.client]\nbootstrap = 'prod:1'", "prod", FLOWLOG_BOOTSTRAP="dev:1")
    with caplog.at_level(logging.WARNING):
        assert resolve_settings(file=file).bootstrap == "dev:1"
    assert "overrides the brokers of profile prod" in caplog.text


def test_the_users_own_file_is_read_only_for_a_profile(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    environ = {"XDG_CONFIG_HOME": str(tmp_path / "home")}
    with pytest.raises(ConfigError, match=r"no profile 'a': there is no flowlog\.toml"):
        load_config(None, "a", environ)
    (tmp_path / "home/flowlog").mkdir(parents=True)
    (tmp_path / "home/flowlog/flowlog.toml").write_text("[profile.a]")
    assert load_config(None, "a", environ).profile == "a"
    assert load_config(None, None, environ).path is None


def test_a_workers_arguments_override_the_file_but_its_defaults_do_not(config, tmp_path):
    text = "[worker]\nstate_dir = 'state'\nhttp = 'file:1'\nstandbys = true\nstate_memory = '1GB'"
    file = config(text, FLOWLOG_STATE_MEMORY="2GB")
    assert worker_settings(file, WorkerSettings(http=DEFAULT_HTTP)) == WorkerSettings(
        str(tmp_path / "state"), "file:1", "2GB", standbys=True
    )
    given = WorkerSettings("here", "127.0.0.1:6066+", "3GB", standbys=True)
    assert worker_settings(file, given) == given
    assert worker_settings(file, WorkerSettings(http=None)).http is None
    assert worker_settings(config(""), WorkerSettings(http=NO_HTTP)).http is None
    with pytest.raises(ConfigError, match="unknown key 'state-dir'") as caught:
        worker_settings(config("[worker]\nstate-dir = 'a'"), given)
    assert "'state_dir'" in caught.value.hint


def test_a_broker_reads_its_profile_with_paths_from_the_file(config, tmp_path):
    text = """
    [broker]
    node.id = 1
    ssl.truststore.location = "ca.pem"
    [profile.two.broker]
    node.id = 2
    log.dirs = ["a", "/srv/b"]
    """
    assert read_file(config(text).path, {}, "two") == {
        "node.id": "2",
        "ssl.truststore.location": str(tmp_path / "ca.pem"),
        "log.dirs": f"{tmp_path}/a,/srv/b",
    }


def test_a_brokers_data_under_the_current_folder_stays_in_use(config, tmp_path, monkeypatch):
    (tmp_path / "run/data").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "run")
    path = config("[broker]\nlog.dirs = 'data,new'").path
    assert read_file(path, {}) == {"log.dirs": f"{tmp_path}/data,{tmp_path}/new"}
    Path("data/meta.properties").touch()
    assert read_file(path, {}) == {"log.dirs": "data,new"}

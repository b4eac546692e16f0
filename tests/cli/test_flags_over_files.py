"""A flag that conflicts with a file wins or is an error. Each flag must be listed here."""

from pathlib import Path

import click
import pytest

from flowlog.broker.config.broker_config import OUTRANKED_BY, BrokerConfig
from flowlog.cli.common.options import Options
from flowlog.cli.main import cli

CLIENT_FILE = """
[client]
metadata.broker.list = "127.0.0.1:1"
timeout = 1
client.id = "file"
group.id = "file"
isolation.level = "read_uncommitted"
auto.offset.reset = "earliest"
request.required.acks = 0
queue.buffering.max.ms = 1
[http]
allow_hosts = "file"
worker = "127.0.0.1:1"
[worker]
state_dir = "file"
state_memory = "1GB"
http = "127.0.0.1:1"
standbys = false
transport = "direct"
[profile.other.client]
client.id = "flag"
"""
BROKER_FILE = {
    "node.id": "1",
    "listeners": "PLAINTEXT://127.0.0.1:1",
    "advertised.listeners": "PLAINTEXT://127.0.0.1:1",
    "log.dirs": "file",
    "remote.log.storage.url": "file",
    "controller.quorum.voters": "1@127.0.0.1:1",
    "num.partitions": "1",
}
COMMON = {
    "--bootstrap 127.0.0.1:2": lambda s: (
        s.bootstrap == "127.0.0.1:2" and not s.text("metadata.broker.list")
    ),
    "--property bootstrap.servers=127.0.0.1:2": lambda s: s.bootstrap == "127.0.0.1:2",
    "--property linger.ms=2": lambda s: not s.text("queue.buffering.max.ms"),
    "--timeout 2": lambda s: s.timeout_s == 2,
    "--profile other": lambda s: s.text("client.id") == "flag",
    "--config other.toml": lambda s: s.text("client.id") == "flag",
    "--http-allow-host flag": lambda s: s.http.allow_hosts == "flag",
}
REPLACING = {
    "consume --group g": "group.id",
    "consume --uncommitted": "isolation.level",
    "bench consume --group g": "group.id",
    "bench consume --from-latest": "auto.offset.reset",
    "bench latency --producer-acks all": "acks",
}
BROKER = {
    "--node-id 2": lambda c: c.integer("node.id") == 2,
    "--listen 127.0.0.1:2": lambda c: c.client_listeners[0].bound.port == 2,
    "--advertise 127.0.0.1:2": lambda c: c.client_listeners[0].advertised.port == 2,
    "--data-dir flag": lambda c: c.data_dirs == (Path("flag"),),
    "--remote-storage flag": lambda c: c.string("remote.log.storage.url") == "flag",
    "--voters 2@127.0.0.1:2": lambda c: list(c.voters) == [2],
    "--join 127.0.0.1:2": lambda c: not c.voters,
    "--property num.partitions=2": lambda c: c.integer("num.partitions") == 2,
}
WORKER = "--state-dir flag --state-memory 2GB --http 127.0.0.1:2 --standbys --transport librdkafka"
REFUSED = {
    "broker --processes 2": "creates its own cluster",
    "dev --port 0 -X log.dirs=kept": "use --data",
}
PASSED_ON = "--port --data --brokers --command-property"
"""These become flags of the cases above."""
WITHOUT_SETTING = """
--abort --accept-failures --accept-gap --accept-missing-input --accept-pending --accept-stale-rows
--address --after --all --all-settings --allow-changes --apply --at --backup --before --blank-lines
--bom --broker-http --ca-key --cancel --client-id --cluster --column --compacted --console --copies
--count --dates --days --decimal --default-client-id --default-ip --default-user --delete --deny
--descending --dialect --dry-run --emptied --encoding --erased-at-source --execute --exit-at-end
--exit-when-healthy --file --follow --for --force --format --from --from-key --from-value --full
--grep --groups --header --header-line --hold --host --if-not-exists --insecure --internal
--interval --ip --iterations --keep --keep-formulas --key --key-column --key-format --key-message
--key-schema --key-separator --limit --log-format --log-level --longer-than --match
--max-connections --max-line-size --max-queries --max-timeout --mechanism --memory --metadata
--names --missing-input --no-color --no-header --no-reload --keep-state --nodes --num-records --offsets --on-error --once
--operation --output --own-topics --partition --partitions --password-file --payload-delimiter
--payload-file --payload-monotonic --plan --prefix --producer-id --quiet --rate --record-size
--records --registry --replay --replication-factor --reporting-interval --sample --samples --save
--secure --separator --set --since --skip-bad-rows --speed --stale-ok --state --statement-timeout
--stay --step --strict --table --throttle --throughput --timestamp-unit --to --to-key --to-value
--tombstone --topic --transactional-id --tz --undecided --until --user --value-format
--value-message --value-schema --values-only --verbose --verify --version --wait --warmup-records
--watch --with --within --yes --ambiguous --nonexistent
"""
"""No file has a setting for what these flags choose."""


def commands(command=cli, path=()):
    if not isinstance(command, click.Group):
        yield " ".join(path), command
        return
    for name in command.list_commands(None):
        yield from commands(command.get_command(None, name), (*path, name))


def settings_of(command, words):
    chosen = Options()
    command.make_context("flowlog", words, obj=chosen, resilient_parsing=True)
    return chosen.settings()


def write_broker_file(name, settings):
    is_toml = name.endswith(".toml")
    lines = (f"{key}={text!r}" if is_toml else f"{key}={text}" for key, text in settings.items())
    Path(name).write_text("[broker]\n" * is_toml + "\n".join(lines))


@pytest.fixture(autouse=True)
def started(tmp_path, monkeypatch):
    """What a broker or a worker would have started with."""
    found = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOWLOG_HTTP_ALLOW_HOSTS", "")
    monkeypatch.setattr("gc.set_threshold", lambda *_: None)
    monkeypatch.setattr("flowlog.broker.main.run_broker", found.append)
    monkeypatch.setattr("flowlog.cli.run.worker._run_one", lambda _, own: found.append(own))
    Path("flowlog.toml").write_text(CLIENT_FILE)
    Path("other.toml").write_text('[client]\nclient.id = "flag"')
    return found


def unlisted():
    cases = *COMMON, *REPLACING, *BROKER, WORKER, *REFUSED, PASSED_ON, WITHOUT_SETTING
    listed = set(" ".join(cases).split())
    options = (one for _, c in commands() for one in c.params if isinstance(one, click.Option))
    return {max(one.opts, key=len) for one in options if listed.isdisjoint(one.opts)}


def test_every_flag_is_listed():
    assert not unlisted(), (
        "add a case if a file can set the same, or else add it to WITHOUT_SETTING"
    )


@pytest.mark.parametrize("line", COMMON)
def test_a_common_flag_wins_in_every_command_that_has_it(line, monkeypatch):
    monkeypatch.setattr("flowlog.client.resolving.exists", lambda _: True)  # It is slow.
    flag = line.split()[0]
    having = {
        n: c for n, c in commands() for x in c.params if flag in x.opts and not x.expose_value
    }
    assert having
    assert not COMMON[line](Options().settings())
    assert not [n for n, c in having.items() if not COMMON[line](settings_of(c, line.split()))]


@pytest.mark.parametrize("line", REPLACING)
def test_a_flag_puts_the_client_property_of_the_same_meaning_aside(line):
    name, _, flags = line.partition(" --")
    command = dict(commands())[name]
    assert settings_of(command, []).text(REPLACING[line])
    assert not settings_of(command, f"--{flags}".split()).text(REPLACING[line])


@pytest.mark.parametrize("file", ["flowlog.toml", "server.properties"])
@pytest.mark.parametrize("line", BROKER)
def test_a_brokers_flag_wins(run, started, file, line):
    write_broker_file(file, BROKER_FILE)
    for flags in [], line.split():
        assert run("broker", "--config", file, *flags)[0] == 0
    assert [BROKER[line](BrokerConfig.from_properties(one)) for one in started] == [False, True]


def test_a_workers_flags_win(run, started):
    assert run("worker", "shop.py", *WORKER.split())[0] == 0
    [own] = started
    assert own == type(own)("flag", "127.0.0.1:2", "2GB", True, "librdkafka")
    assert Options().state_dir("flag") == "flag"


@pytest.mark.parametrize(("weak", "strong"), [(k, x) for k, v in OUTRANKED_BY.items() for x in v])
def test_a_flag_that_another_name_in_the_file_outranks_is_an_error(run, weak, strong):
    flag = "-X", f"{weak}={'fsync' if weak == 'durability' else 2}"
    assert run("broker", *flag)[0] == 0
    write_broker_file("flowlog.toml", {strong: "7"})
    code, _, err = run("broker", *flag)
    assert (code, "would have no effect" in err) == (2, True)
    assert run("broker", *flag, "-X", err.partition("or give -X ")[2].split()[0])[0] == 0


@pytest.mark.parametrize("line", REFUSED)
def test_a_flag_that_cannot_win_is_an_error(run, line):
    write_broker_file("flowlog.toml", BROKER_FILE)
    code, _, err = run(*line.split())
    assert (code, REFUSED[line] in err) == (2, True), err


def test_a_clients_property_before_the_broker_command_does_not_apply_to_it(run, started):
    assert "is for clients" not in run("broker", "-X", "num.partitions=2")[2]
    code, _, err = run("-X", "node.id=2", "broker", "-X", "num.partitions=2")
    assert (code, "is for clients" in err) == (0, True), err
    assert started[0] == started[1]


def test_a_bootstrap_property_wins_over_the_flag(caplog):
    chosen = Options(bootstrap="127.0.0.1:1", properties=["bootstrap.servers=127.0.0.1:2"])
    assert chosen.settings().bootstrap == "127.0.0.1:2"
    assert "different brokers" in caplog.text

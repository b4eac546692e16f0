"""`--join` holds although other settings list voters."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from flowlog.base.ports import free_ports
from flowlog.cli.main import main
from flowlog.cli.run.broker import broker_properties
from flowlog.testing.broker_process import BrokerProcess

VOTERS, JOIN = "controller.quorum.voters", "controller.quorum.bootstrap.servers"
VALUES = {VOTERS: "1@a:1,2@b:1,3@c:1", JOIN: "b:1"}


def quorum_of(folder, table, profile, variables, flags):
    lines = ["[broker]", *(f'{name} = "{text}"' for name, text in table.items())]
    lines += ["[profile.p.broker]", *(f'{name} = "{text}"' for name, text in profile.items())]
    file = folder / "flowlog.toml"
    file.write_text("\n".join(lines))
    environ = {f"FLOWLOG_BROKER__{k.upper().replace('.', '_')}": v for k, v in variables.items()}
    settings = broker_properties(flags.items(), file=file, environ=environ, profile="p")
    return {name: settings[name] for name in VALUES if settings.get(name)}


@pytest.mark.parametrize(("loser", "winner"), [(VOTERS, JOIN), (JOIN, VOTERS)])
@pytest.mark.parametrize(("low", "high"), [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)])
def test_the_source_of_higher_precedence_names_the_quorum(tmp_path, low, high, loser, winner):
    layers = [{}] * 4
    layers[low], layers[high] = {loser: VALUES[loser]}, {winner: VALUES[winner]}
    assert quorum_of(tmp_path, *layers) == layers[high]


def test_one_source_may_have_both_unless_the_node_would_found_a_cluster_alone(tmp_path):
    assert quorum_of(tmp_path, VALUES, {}, {}, {}) == VALUES
    assert quorum_of(tmp_path, VALUES | {VOTERS: "1@a:1"}, {}, {}, {}) == {JOIN: "b:1"}


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_secured_cluster_is_restored_and_its_first_broker_replaced(tmp_path, monkeypatch):
    def run(line):
        assert main(line.split()) == 0

    def start(node, folder, flags):
        arguments = ["--profile", f"node{node}", *flags.split()]
        broker = BrokerProcess(tmp_path / folder, config=config, arguments=arguments)
        stack.callback(broker.kill)
        broker.start()
        return broker

    def cluster_id(folder):
        return re.findall("cluster.id=(.*)", Path(folder, "meta.properties").read_text())[0]

    monkeypatch.chdir(tmp_path)
    config = tmp_path / "flowlog.toml"
    run("init --secure --nodes 127.0.0.1:1001,127.0.0.1:1002,127.0.0.1:1003")
    planned = [f"127.0.0.1:{first + node}" for first in (1000, 1100) for node in (1, 2, 3)]
    free = {old: f"127.0.0.1:{port}" for old, port in zip(planned, free_ports(6), strict=True)}
    config.write_text(re.sub("|".join(free), lambda old: free[old[0]], config.read_text()))
    first, second, _ = list(free.values())[3:]
    with ExitStack() as stack:
        start(1, "lost", f"--voters 1@{first}")
        run("backup backups --profile admin")
    run("restore backups --data-dir node1")
    with ExitStack() as stack:
        restored = start(1, "node1", f"--voters 1@{first}")
        for node in 2, 3:
            start(node, f"node{node}", f"--join {first}")
        for node, address in enumerate(list(free.values())[4:], 2):
            run(
                f"cluster quorum add {node} --address {address} --apply --profile admin --timeout 60"
            )
        restored.stop()
        # With this file alone, an empty first broker would found a cluster.
        config.write_text(re.sub(f"{VOTERS} = .*", f'{VOTERS} = "1@{first}"', config.read_text()))
        start(1, "replaced", f"--join {second}")
    assert (
        cluster_id("replaced") == cluster_id("node2") == cluster_id("node1") != cluster_id("lost")
    )

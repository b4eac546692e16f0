"""`flowlog cluster add-node` and `renew-certificates`, and the health of a growing cluster."""

import json
import re
import shlex
import shutil
import ssl
from pathlib import Path

import pytest
from cryptography import x509

from flowlog.base.ports import free_port
from flowlog.cli.run.broker import broker_properties
from flowlog.security.authority import Authority
from flowlog.testing.cluster_process import ClusterProcess
from tests.cli.test_init import shake_hands
from tests.deploy.local import Deployment
from tests.waiting import wait_until

CONFIG, SECRETS = Path("flowlog.toml"), Path("secrets")


@pytest.fixture
def cluster(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run("init", "--secure", "--nodes", "a.example,b.example,10.0.0.3")[0] == 0
    return lambda line: run("cluster", *line.split())


def list_each_node(config):
    """As release 02b56778 wrote it."""
    listed = 'super.users = "User:admin;User:CN=node1;User:CN=node2;User:CN=node3"'
    text, count = re.subn(r"ssl.principal.*\nsuper.users.*", listed, config.read_text())
    assert count == 1
    config.write_text(text)


def files():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def subject(name):
    pem = (SECRETS / f"{name}.pem").read_bytes()
    return x509.load_pem_x509_certificate(pem).subject.rfc4514_string()


@pytest.mark.parametrize(("host", "port"), [("d.example", 9092), ("a.example", 9093)])
def test_a_new_node_has_a_private_certificate_and_joins_the_others(cluster, host, port):
    before = CONFIG.read_text()
    assert cluster(f"add-node 4 --host {host}")[0] == 0
    assert CONFIG.read_text().startswith(before)
    settings = broker_properties([], file=CONFIG, environ={}, profile="node4")
    assert settings["advertised.listeners"].startswith(f"CLIENTS://{host}:{port},")
    assert settings["controller.quorum.bootstrap.servers"].startswith("a.example:9192,b.example")
    assert "controller.quorum.voters" not in settings
    assert (SECRETS / "node4.pem").stat().st_mode & 0o777 == 0o600
    assert subject("node4") == "CN=node4"
    shake_hands(SECRETS, server="node4", client="node1", host=host)


def test_where_each_node_is_listed_a_new_node_takes_and_keeps_a_listed_name(cluster):
    list_each_node(CONFIG)
    assert "logs in as CN=node1" in cluster("add-node 4 --host d.example")[2]
    assert cluster("renew-certificates")[0] == 0
    assert subject("node4") == "CN=node1"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("add-node 2 --host d", "FILE_EXISTS"),
        ("add-node 4 --host a.example:9192", "another node uses"),
        ("add-node 4 --host 0.0.0.0", "not a host"),
        ("add-node 4 --host d,e", "one address"),
        ("add-node 4 --host d --ca-key gone", "cannot read"),
        ("add-node 4 --host d --ca-key secrets/node1.pem", "another authority"),
        ("add-node 4 --host d --ca-key secrets/ca.pem", "ECDSA key"),
        ("replace-authority sign", "no new authority"),
        ("replace-authority finish", "no new authority"),
        ("renew-certificates node1 ca", "not a server's"),
        ("renew-certificates node1 node9", "cannot read"),
        ("renew-certificates node1 public", "another authority"),
        ("renew-certificates http --host 10.0.0.1:80", "not a host"),
    ],
)
def test_a_refused_command_changes_no_file(cluster, line, said):
    (SECRETS / "public.pem").write_text(Authority.create().issue("public", ["a"]))
    before = files()
    code, _, err = cluster(line)
    assert (code > 0, said in err, files()) == (True, True, before), err


def test_renewed_certificates_keep_their_hosts_uses_and_modes(cluster):
    (SECRETS / "http.pem").chmod(0o640)
    CONFIG.write_text(CONFIG.read_text().replace("b.example", "moved.example"))
    before = files()
    assert cluster("renew-certificates http --host console.example")[0] == 0
    assert "when ca.pem expires" in cluster("renew-certificates --days 4000")[2]
    changed = {path.stem for path, data in files().items() if data != before[path]}
    assert changed == {"node1", "node2", "node3", "http"}
    assert (SECRETS / "http.pem").stat().st_mode & 0o777 == 0o640
    for host in "console.example", "flowlog-http", "10.0.0.3":
        shake_hands(SECRETS, server="http", client="node1", host=host)
    shake_hands(SECRETS, server="node2", client="node3", host="moved.example")
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands(SECRETS, server="node1", client="http", host="a.example")


def test_machines_one_step_apart_trust_each_other_while_the_authority_is_replaced(cluster):
    def machine(name):
        return shutil.copytree(SECRETS, Path(name))

    def connect(trusting, showing):
        mixed = shutil.copytree(showing, Path("mixed"), dirs_exist_ok=True)
        shutil.copy(trusting / "ca.pem", mixed)
        for server in "node1", "http":
            shake_hands(mixed, server=server, client="node2", host="a.example")

    other = Authority.create("another").pem
    (SECRETS / "ca.pem").write_text((SECRETS / "ca.pem").read_text() + other)
    (SECRETS / "ca.key").unlink()
    first = before = machine("first")
    for step in "trust", "trust", "sign", "sign", "finish":
        assert cluster(f"replace-authority {step}")[0] == 0
        if step == "trust":
            assert "still the old" in cluster("replace-authority finish")[2]
        connect(before, SECRETS)
        connect(SECRETS, before)
        before = machine(f"{before}+")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(SECRETS, first)
    trusted = (SECRETS / "ca.pem").read_text()
    assert (trusted.count("BEGIN CERTIFICATE"), other in trusted) == (2, True)
    assert (SECRETS / "ca.key").stat().st_mode & 0o777 == 0o600
    assert cluster("renew-certificates")[0] == cluster("add-node 4 --host d")[0] == 0
    shake_hands(SECRETS, server="node4", client="node1", host="d")


@pytest.mark.slow
@pytest.mark.parametrize("lists_each_node", [False, True])
def test_a_new_node_gets_replicas_and_can_start_the_quorum(tmp_path, lists_each_node):
    with Deployment(tmp_path) as deployment:

        def start(node):
            return deployment.start(f"node{node}", ["broker", "--profile", f"node{node}"])

        def admin(line):
            return deployment.run(f"flowlog --timeout 60 {line} --profile admin")

        def wait_ready(node, times):
            log = tmp_path / f"node{node}.log"
            deployment.wait_until(lambda: log.read_text().count("\nready") == times, "ready")

        deployment.init_secure()
        if lists_each_node:
            list_each_node(tmp_path / CONFIG)
        nodes = [start(node) for node in (1, 2, 3)]
        for node in 1, 2, 3:
            wait_ready(node, 1)
        admin("topics create orders --partitions 4")
        admin("cluster renew-certificates")
        broker, reassign = admin(f"cluster add-node 4 --host 127.0.0.1:{free_port()}").splitlines()
        nodes.append(deployment.start("node4", shlex.split(broker)[1:]))
        wait_ready(4, 1)
        deployment.run(reassign)
        assert json.loads(admin("cluster info -o json"))["brokers"][3]["replicas"] == 3
        admin("cluster quorum add 4 --apply")
        admin("cluster quorum remove 1 --apply")
        for process in nodes:
            deployment.stop(process)
        start(2), start(4)
        wait_ready(4, 2)


@pytest.mark.thorough
def test_health_shows_single_copies_and_a_move_that_the_leader_refuses(run, tmp_path):
    brokers = ClusterProcess(tmp_path, {"authorizer.class.name": "StandardAuthorizer"}, count=2)
    first, second = brokers.brokers.values()
    voter = first.properties["controller.quorum.voters"].split(",")[0]
    first.properties |= {"controller.quorum.voters": voter, "super.users": "User:ANONYMOUS"}
    second.properties |= {"controller.quorum.voters": voter}

    def ask(line):
        code, out, err = run(*line.split(), "-b", first.bootstrap, "--timeout", "60")
        return f"exit {code}: {out}{err}"

    def wait_for(pattern):
        wait_until(
            lambda: re.search(pattern, ask("cluster health -o jsonl"), re.S),
            what=pattern,
            deadline_s=120,
        )

    with brokers:
        ask("acl add --user ANONYMOUS --operation Describe --cluster --topic *")
        ask("topics create orders --partitions 2 --replication-factor 1")
        wait_for("exit 0: warning: there is only one copy of 2 of 2 .* --copies 2 --apply")
        ask("cluster reassign --copies 2 --apply --no-wait")
        wait_for("exit 6: .*move-stalled.*broker 1 cannot copy it from broker 2: .*(?i:authoriz)")
        ask("acl add --user ANONYMOUS --operation ClusterAction --cluster")
        wait_for("exit 0: healthy")

"""The files of `flowlog init --secure`, users, ACLs, quotas and backups of a release."""

import json

import pytest

from flowlog.base.ports import free_ports
from tests.upgrade.releases import THIRD, TREE, broker, flowlog, since

ADMIN = "--profile admin"
ALICE = "-X sasl.username=alice -X sasl.password.file=password"


@pytest.mark.parametrize("release", since(THIRD))
def test_a_secured_broker_and_its_backups_go_on(release, tmp_path):
    def run(release, line, stdin=""):
        return flowlog(release, *line.split(), cwd=tmp_path, input=stdin)

    def node(release, folder):
        return broker(release, tmp_path / folder, config=config, arguments=["--profile", "node1"])

    def check(values):
        assert run(TREE, f"consume orders -e -f %v {ALICE}").split() == values
        with pytest.raises(AssertionError, match="NOT_ALLOWED"):
            run(TREE, f"produce orders {ALICE}", "denied")
        assert json.loads(run(TREE, f"quotas list -o json {ADMIN}")) == quotas != []

    clients, nodes = free_ports(2)
    run(release, f"init --secure --nodes 127.0.0.1:{clients}")
    config = tmp_path / "flowlog.toml"
    config.write_text(config.read_text().replace(f":{clients + 100}", f":{nodes}"))
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("the password of alice")
    with node(release, "data"):
        run(release, f"users add alice --password-file password {ADMIN}")
        run(release, f"acl add --user alice --operation Read --topic orders {ADMIN}")
        run(release, f"quotas set --user alice consumer_byte_rate=10MB {ADMIN}")
        quotas = json.loads(run(release, f"quotas list -o json {ADMIN}"))
        run(release, f"topics create orders -p 1 {ADMIN}")
        run(release, f"produce orders {ADMIN}", "old")
        run(release, f"backup backups {ADMIN}")
    [old_piece] = tmp_path.glob("backups/data/*.log")
    with node(TREE, "data"):
        check(["old"])
        run(TREE, f"produce orders {ADMIN}", "new")
        run(TREE, f"backup backups --verify {ADMIN}")
    run(TREE, "restore backups --backup 1 --data-dir first")
    run(TREE, "backups prune backups --keep 1 --apply")
    assert old_piece.exists(), "the second backup is an increment"
    run(TREE, "restore backups --data-dir second")
    for folder, values in ("first", ["old"]), ("second", ["old", "new"]):
        with node(TREE, folder):
            check(values)

"""`flowlog sql` and `to_arrow` with TLS, a login and ACLs."""

import pytest

import flowlog as fl
from flowlog.broker.embedded import Broker
from flowlog.cli.main import main
from flowlog.errors import FlowlogError
from tests.broker.security.secured import Keys
from tests.frames.logs import cluster_of, declare, producer_of, send
from tests.waiting import wait_until


@pytest.mark.thorough
def test_a_user_reads_what_the_acls_allow_and_is_told_what_they_deny(tmp_path, capsys):
    keys = Keys(tmp_path)
    acls = {"authorizer.class.name": "StandardAuthorizer", "super.users": "User:admin;User:broker"}
    with Broker(properties=keys.broker() | acls) as broker:

        def run(user, *words):
            login = [f"-X{name}={value}" for name, value in keys.client("PLAIN", user).items()]
            return main([*words, "-b", broker.bootstrap, *login]), *capsys.readouterr()

        for topic, operation in ("open", "Read"), ("listed", "Describe"):
            assert run("admin", "topics", "create", topic, "-p", "1")[0] == 0
            grant = ("--user", "alice", "--operation", operation, "--topic", topic)
            assert run("admin", "acl", "add", *grant)[0] == 0
            # Such a key seems to name a schema, and alice may not read those.
            record = {"key": (7).to_bytes(8, "big"), "value": {"n": 1}}
            send(producer_of(broker, **keys.client("PLAIN", "admin")), topic, [record])
        wait_until(lambda: "listed" in run("alice", "topics", "list")[1])

        allowed = run("alice", "sql", "-o", "csv", "select n, hex(_key) k from open")
        assert allowed[:2] == (0, "n,k\n1,0000000000000007\n")
        for name, reason in [
            ("listed", "do not allow Read on topic 'listed'"),
            ("hidden", "do not allow Describe on topic 'hidden'"),
            ("shop.totals", "Describe on its group"),
        ]:
            code, out, err = run("alice", "sql", f"from {name}")
            assert (code, out) == (1, "")
            assert reason in err

        app = fl.App("reader")
        readable, denied = (app.topic(name, key=bytes, value=dict) for name in ("open", "listed"))
        with app.connect(broker.bootstrap, settings=keys.client()) as client:
            assert client.to_arrow(readable)["n"].to_pylist() == [1]
            with pytest.raises(FlowlogError, match="do not allow Read on topic 'listed'"):
                client.to_arrow(denied)

        def allow(user, operation, *topic):
            assert (
                run("admin", "acl", "add", "--user", user, "--operation", operation, *topic)[0] == 0
            )

        # A worker without rights for its type log only warns. `acl grant-app` has always given them.
        worker = cluster_of(broker, **keys.client("PLAIN", "bob"))
        allow("bob", "Read", "--topic", "open")
        declare(worker, "open", key=fl.int64, value=dict)
        assert "the types of shop are not published" in capsys.readouterr().err
        assert run("admin", "acl", "grant-app", "shop", "--user", "bob")[0] == 0
        declare(worker, "open", key=fl.int64, value=dict)
        query = "alice", "sql", "-o", "csv", "select _key from open"
        assert (
            "you need Read on that app's topic whose name ends in -flowlog-types-changelog"
            in run(*query)[2]
        )
        allow("alice", "Describe", "--topic", "shop-flowlog-types-changelog")
        assert "Read on topic 'shop-flowlog-types-changelog'" in run("alice", "export", "open")[2]
        allow("alice", "Read", "--topic", "shop-flowlog-types-changelog")
        code, out, err = run(*query)
        assert (code, out, "types" in err) == (0, "_key\n7\n", False)

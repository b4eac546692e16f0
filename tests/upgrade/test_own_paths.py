"""The values that 0.5.0 has stored keep their meaning, and its workers read those that are stored now."""

import shutil
from pathlib import Path

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import SEVENTH, TREE, WAIT_S, broker, flowlog, worker

PROGRAM = Path(__file__).parent / "stored" / "members.py"


def send(server, *numbers):
    with producing(server.bootstrap) as producer:
        for number in numbers:
            producer.produce("numbers", str(number), "ada")


def wait_for(running, **rows):
    for table, row in rows.items():
        running.wait_until(lambda table=table: running.rows(table.replace("_", "-")), {"ada": row})


def test_stored_events_lists_and_fields_keep_their_meaning(tmp_path):
    folder, env = tmp_path / "worker", {"MEMBERS_CARDS": "1"}
    with broker(TREE, tmp_path / "data") as server:
        create_topic(Cluster(ClientSettings(server.bootstrap)), NewTopic("numbers", 1))
        send(server, 1, 2, 3, 4)
        with worker(SEVENTH, PROGRAM, server.bootstrap, folder, env) as old:
            wait_for(old, recent=[1, 2, 3, 4], seconds=[0] * 4, set_fields=["age plan"] * 4)
            old.stop()
        send(server, 5)
        env["MEMBERS_BOUNDED"] = "1"
        set_fields = [*["age plan"] * 4, "age"]
        with worker(TREE, PROGRAM, server.bootstrap, folder, env) as new:
            wait_for(new, recent=[3, 4, 5], seconds=[0, 0, 0, 0, 5], set_fields=set_fields)
            wait_for(new, wallets={"card": "card 1 2 3 4 5"})
            query = "select card from members.wallets"
            assert "card 1 2 3 4 5" in flowlog(TREE, "sql", query, "-b", server.bootstrap)
            new.stop()
        first, *_, last = read_committed(server.bootstrap, "members-wallets-changelog")
        assert (b"card 1" in first.value(), b"card 1" in last.value()) == (True, False)


def test_a_worker_of_the_release_goes_on_with_what_the_tree_has_written(tmp_path):
    folder = tmp_path / "worker"
    with broker(TREE, tmp_path / "data") as server:
        create_topic(Cluster(ClientSettings(server.bootstrap)), NewTopic("numbers", 1))
        send(server, 0)
        # An app with an aggregate that the tree begins has format 10 from its start.
        with worker(SEVENTH, PROGRAM, server.bootstrap, folder, {}) as old:
            wait_for(old, seconds=[0], set_fields=["age plan"])
            old.stop()
        send(server, 1)
        with worker(TREE, PROGRAM, server.bootstrap, folder, {}) as new:
            wait_for(new, seconds=[0, 1], set_fields=["age plan", "age"])
            new.stop()
        send(server, 2)
        with worker(TREE, PROGRAM, server.bootstrap, folder, {"MEMBERS_FAULT": "1"}) as new:
            assert new.process.wait(WAIT_S) != 0
            assert "seconds is faulty" in new.log
        shutil.rmtree(folder / "state")
        with worker(SEVENTH, PROGRAM, server.bootstrap, folder, {}) as old:
            wait_for(old, seconds=[0, 1, 0], recent=[0, 1, 2])
            old.wait_until(lambda: old.rows("profiles")["ada"]["state"]["age"], 2)
            old.stop()

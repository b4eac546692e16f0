"""Events, states, remembered commands and projections go on from what a release stored.

So do the values that plain JSON cannot hold, wherever an app stores them.
"""

import json
import os
from collections import defaultdict
from itertools import pairwise
from pathlib import Path

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import producing, read_committed
from tests.upgrade.releases import (
    SEVENTH,
    THIRD,
    TREE,
    WAIT_S,
    broker,
    flowlog,
    python,
    since,
    variants,
    worker,
)

PROGRAM = Path(__file__).parent / "stored" / "bank.py"


def execute(release, server, *commands):
    """The version after each command, the amounts of all events, and the balance."""
    return json.loads(python(release, PROGRAM, server.bootstrap, *commands))


@pytest.mark.parametrize("way", variants("restart", "reset", "restore"))
@pytest.mark.parametrize("release", since(THIRD))
def test_no_command_is_decided_twice(release, way, tmp_path):
    data, folder, backups = tmp_path / "data", tmp_path / "worker", tmp_path / "backups"
    with (
        broker(release, data) as old,
        worker(release, PROGRAM, old.bootstrap, folder, {}) as running,
    ):
        running.wait_until(lambda: running.rows("turnover"), {})
        assert execute(release, old, "a=100", "b=-500", "c=-30") == [[1, None, 2], [100, -30], 70]
        running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "fees": 2})
        assert "with the direct transport" in running.log
        if way == "restore":
            data = tmp_path / "restored"
            flowlog(release, "backup", backups, "-b", old.bootstrap)
            flowlog(TREE, "restore", backups, "--data-dir", data)
        running.stop()
    with broker(TREE, data) as new:
        if way == "reset":
            flowlog(TREE, "app", "reset", PROGRAM, "--yes", "-b", new.bootstrap)
        with worker(TREE, PROGRAM, new.bootstrap, folder, {}) as running:
            running.wait_until(lambda: running.rows("turnover"), {"ada": 130, "fees": 2})
            # The second round repeats each command, with the client of the release.
            # A reset begins the newest format at once, which that client refuses to read.
            if way == "reset":
                with pytest.raises(AssertionError, match="has format 10"):
                    execute(release, new, "a=100", "b=-500")
            for client in TREE, TREE if way == "reset" else release:
                found = execute(client, new, "d=1000", "a=100", "b=-500")
                assert found == [[3, 1, None], [100, -30, 1000], 1070]
            running.wait_until(lambda: running.rows("turnover"), {"ada": 1130, "fees": 3})
            running.stop()


def described(number):
    """What `stored/bank.py` says of each kind of value that it makes from a number."""
    return {
        "patch": f"{{'age': {number}, 'address': {{'street': 'Main'}}}} in Oslo",
        "habits": f"deque([{number}], maxlen=3) Counter({{'tea': {number}}})"
        f" defaultdict(<class 'list'>, {{'monday': [{number}]}})"
        f" float32[[{number}.0], [0.5]] Limit({number})",
        "scores": f"int8[[{number}, -1]]",
        "limit": f"Limit({number})",
    }


@pytest.mark.parametrize("release", since(SEVENTH))
def test_models_collections_arrays_and_serdes_are_read_as_they_were_stored(release, tmp_path):
    """The release leaves 1 in states and events, 2 in dead letters, and 3 in repartition topics."""
    env, folder = {"BANK_PROFILES": "1"}, tmp_path / "worker"

    def send(number):
        with producing(bootstrap) as producer:
            producer.produce("numbers", str(number), "ada")

    def events(release, *amounts):
        return json.loads(python(release, PROGRAM, bootstrap, *amounts, env=os.environ | env))

    def seen():
        """By kind, the state and the value of each call."""
        calls = defaultdict(list)
        for record in read_committed(bootstrap, "seen"):
            calls[record.key().decode()].append(tuple(json.loads(record.value())))
        return calls

    def calls_for(*numbers):
        texts = {kind: [described(number)[kind] for number in numbers] for kind in described(0)}
        return {kind: list(pairwise(["None", *values])) for kind, values in texts.items()}

    with broker(TREE, tmp_path / "data") as server:
        bootstrap = server.bootstrap
        for name in "numbers", "seen":
            create_topic(Cluster(ClientSettings(bootstrap)), NewTopic(name, 2))
        with worker(release, PROGRAM, bootstrap, folder, env) as old:
            send(1)
            old.wait_until(seen, calls_for(1))
            released_events = events(release, "1")
            (folder / "fault").write_text("keep")
            send(2)
            old.wait_until(lambda: len(read_committed(bootstrap, "bank-dlq")), 4)
            (folder / "fault").write_text("receive")
            send(3)
            assert old.process.wait(WAIT_S) != 0
            assert "receive is faulty" in old.log
        (folder / "fault").unlink()
        with worker(TREE, PROGRAM, bootstrap, folder, env) as new:
            new.wait_until(seen, calls_for(1, 3))
            flowlog(TREE, "dlq", "replay", "bank", "--yes", "-b", bootstrap)
            new.wait_until(seen, calls_for(1, 3, 2))
            assert events(TREE) == released_events
            new.stop()
    # An event keeps neither which fields were set, nor a `maxlen`.
    assert released_events == [
        "{'name': 'nobody', 'age': 1, 'address': {'street': 'Main', 'city': 'Oslo'}} in Oslo",
        described(1)["habits"].replace(", maxlen=3", ""),
    ]

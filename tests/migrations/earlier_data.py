"""Turns what the tree has stored in a cluster in memory into what an earlier release would have."""

import json

from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.ports import Committed
from flowlog.streams.topology.graph.names import definition_topic


def log_entries(cluster, app):
    topic = definition_topic(app)
    return (
        [json.loads(one.value()) for one in cluster.read(topic)] if topic in cluster.topics else []
    )


def rewrite_commits(cluster, app, change):
    commits = [
        Committed(
            one.topic, one.partition, one.offset, json.dumps(change(json.loads(one.metadata)))
        )
        for one in cluster.group(app).offsets.values()
    ]
    cluster.commit_offsets(app, commits)


def rewrite_log(admin, cluster, app, entries):
    cluster.delete_topic(definition_topic(app))
    if entries:
        ControlLog(admin, definition_topic(app), dict).append(*entries, data_format=2)


def without(entry, *names):
    return {name: value for name, value in entry.items() if name not in names}


def as_of_0_5_0(admin, cluster, app):
    rewrite_log(admin, cluster, app, log_entries(cluster, app))
    rewrite_commits(cluster, app, lambda commit: without(commit, "af") | {"flowlog": 2})


def as_of_02b56778(admin, cluster, app):
    """Its definitions have no outputs, and no list of stale tables."""
    entries = [without(entry, "stale") for entry in log_entries(cluster, app)]
    for entry in entries:
        entry["stores"] = {name: without(one, "outputs") for name, one in entry["stores"].items()}
    rewrite_log(admin, cluster, app, entries)
    rewrite_commits(cluster, app, lambda commit: without(commit, "af") | {"flowlog": 2})


def as_of_b95a1ce7(admin, cluster, app):
    """Its commits have no number, and each has its part of the definition."""
    [definition] = log_entries(cluster, app)

    def inline(commit):
        stores = {name: definition["stores"][name] for name in commit.get("s", ())}
        return without(commit, "flowlog", "af", "df") | {
            "f": [store.get("form", "") for store in stores.values()],
            "c": {name: store.get("wiring", ()) for name, store in stores.items()},
            "k": {name: store["code"] for name, store in stores.items()},
            "y": [checksum + id_ for checksum, id_ in definition["topics"].items()],
        }

    rewrite_log(admin, cluster, app, [])
    rewrite_commits(cluster, app, inline)

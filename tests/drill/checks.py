"""What must hold after each step. The checks change nothing, and the load goes on meanwhile.

A wrong order fails at once. Only something that is behind, or does not answer, gets more time.
"""

import json
import sqlite3
import ssl
import time
from collections import defaultdict
from contextlib import closing

import httpx
import pyarrow.parquet
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from tests.drill.deployment import CONSOLE_HTTP
from tests.drill.patience import eventually, expect
from tests.drill.shell import report
from tests.servers.prometheus import OF_THE_MACHINE
from tests.waiting import stretched

PARTITIONS = 2


def check_everything(deployment):
    began_s = time.time()
    check_orders(deployment)
    eventually(cluster_is_whole, deployment)
    eventually(console_shows_the_cluster, deployment)
    eventually(console_refuses_others, deployment)
    for targets in deployment.targets().values():
        for target in targets:
            eventually(is_scraped, deployment, target, began_s)
    eventually(no_alert_is_raised, deployment)
    set_aside = deployment.shell.lines_with("storage.aside:")  # Also by brokers that have left.
    assert not set_aside, set_aside
    report("  the cluster is healthy, also for the console and Prometheus")


def check_orders(deployment):
    """All orders so far, and a new one of each customer, arrive everywhere exactly once."""
    wanted = {customer: size + 1 for customer, size in deployment.load.sent_counts().items()}
    for counts in acknowledged, in_topic, in_orders_db, in_totals_db, in_archive, in_console:
        eventually(has_reached, deployment, counts, wanted)
    report(f"  {sum(wanted.values())} orders are everywhere exactly once")


def has_reached(deployment, counts, wanted):
    found = counts(deployment)
    has_all = all(found.get(customer, 0) >= size for customer, size in wanted.items())
    expect(has_all, f"{counts.__name__}: {found} of {wanted}")


# Each of these checks one copy of the orders, and counts them by customer.


def acknowledged(deployment):
    assert not deployment.load.failures, deployment.load.failures
    return deployment.load.acknowledged


def in_topic(deployment):
    return deployment.load.check_copy("the topic", read_topic(deployment))


def in_orders_db(deployment):
    rows = select(deployment, "orders.db", "select key, number from orders order by rowid")
    return deployment.load.check_copy("orders.db", by_customer(rows))


def in_totals_db(deployment):
    rows = select(deployment, "totals.db", "select key, count, sum from totals")
    return deployment.load.check_totals("totals.db", {key: rest for key, *rest in rows})


def in_archive(deployment):
    """The aggregate's events. Their `place` shows the state from which each was decided."""
    folder = deployment.shell.folder / "archive"
    files = sorted(folder.glob("*.parquet"))
    expect(files == sorted(folder.glob("*.parquet")), "a file was added during the listing")
    rows = [row for path in files for row in pyarrow.parquet.ParquetFile(path).read().to_pylist()]
    rows.sort(key=lambda row: row["place"])
    for customer, places in by_customer((row["key"], row["place"]) for row in rows).items():
        assert places == list(range(len(places))), f"the events of {customer} are {places}"
    numbers = by_customer((row["key"], row["number"]) for row in rows)
    return deployment.load.check_copy("the archive", numbers)


def in_console(deployment):
    rows = ask_console(deployment, "table/rows?app=shop&table=spent", deployment.reader)["entries"]
    totals = {row["key"]: (row["value"]["count"], row["value"]["sum"]) for row in rows}
    return deployment.load.check_totals("the console", totals)


def read_topic(deployment):
    own = {"group.id": "shop.drill", "enable.auto.commit": False, "log_level": 0}
    partitions = [TopicPartition("orders", one, OFFSET_BEGINNING) for one in range(PARTITIONS)]
    rows = []
    with closing(Consumer(deployment.login() | own)) as consumer:
        size = sum(consumer.get_watermark_offsets(one, 30)[1] for one in partitions)
        consumer.assign(partitions)
        while len(rows) < size:
            message = consumer.poll(30)
            expect(message is not None and not message.error(), "the topic cannot be read")
            rows.append((message.key().decode(), json.loads(message.value())["number"]))
    return by_customer(rows)


def select(deployment, name, query):
    address = f"{(deployment.shell.folder / name).as_uri()}?mode=ro"
    with closing(sqlite3.connect(address, uri=True)) as database:
        return database.execute(query).fetchall()


def by_customer(pairs):
    found = defaultdict(list)
    for customer, value in pairs:
        found[customer].append(value)
    return found


# The cluster, and those who watch it


def cluster_is_whole(deployment):
    state = deployment.describe()
    problems = [*state.problems(int(time.time() * 1000)), *state.moves]
    expect(not problems, problems)
    brokers = {one.node_id for one in state.brokers}
    expect(brokers == deployment.nodes(), f"the brokers are {brokers}")
    voters = {one.node_id for one in state.quorum.members if one.is_voter}
    expect(voters == deployment.voters, f"the voters are {voters}")
    for partition in state.partitions:
        expect(len(partition.in_sync) == 3, partition)


def get(deployment, address, path, login):
    trusted = ssl.create_default_context(cafile=deployment.shell.folder / "secrets/ca.pem")
    url = f"https://{deployment.shell.with_free_ports(address)}/{path}"
    return httpx.get(url, auth=login, verify=trusted, trust_env=False, timeout=stretched(60))


def ask_console(deployment, path, person=None):
    login = person or deployment.admin()
    response = get(deployment, CONSOLE_HTTP, f"api/v1/{path}", login)
    expect(response.is_success, response.text)
    return response.json()


def console_shows_the_cluster(deployment):
    home = ask_console(deployment, "home")
    expect(home["health"] == "ok", home["problems"])
    expect(home["broker_count"] == len(deployment.nodes()), home["verdict"])


def console_refuses_others(deployment):
    logins = None, ("", deployment.shell.read("secrets/metrics-token")), deployment.reader
    for login in logins:
        response = get(deployment, CONSOLE_HTTP, "api/v1/records?topic=orders", login)
        assert not response.is_success, f"{login} may read the orders"
        expect(response.status_code in (401, 403), response.text)


def is_scraped(deployment, target, since_s):
    up = f'up{{instance="{target}"}}'
    is_up = deployment.prometheus.query(f"{up} == 1 and timestamp({up}) > {since_s}")
    expect(is_up, f"Prometheus cannot scrape {target}")


def no_alert_is_raised(deployment):
    """Pending alerts count too, because the drill does not wait for the rules' delays."""
    alerts = [one["metric"] for one in deployment.prometheus.query("ALERTS")]
    expect(all(one["alertname"] in OF_THE_MACHINE for one in alerts), alerts)

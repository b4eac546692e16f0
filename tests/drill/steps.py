"""The drill's steps. Each follows one procedure of the manual.

A step takes its commands from the page, and quotes the page for whatever else the operator does.
It finds the nodes 1 to 3 running and voting, and all steps but the last leave them so.
To add a step, write its function and list it in `STEPS`.
"""

import json
import re
import shutil
import sqlite3
import ssl
from contextlib import closing
from pathlib import Path

from tests.drill import checks
from tests.drill.deployment import CONSOLE_HTTP, SHOP_PASSWORD, WORKER_HTTP, password_variable
from tests.drill.guide import following, for_node, says
from tests.drill.patience import NotYetError, eventually, expect
from tests.drill.shell import report
from tests.e2e.kafka_broker import QUICK_START, fetched_distribution
from tests.upgrade.releases import TREE

ALICE_PASSWORD = "the password of alice"
BACKUP_PASSWORD = "the password for backups"
KAFKA_NODES = (11, 12, 13)


def install(deployment):
    shell = deployment.shell
    shutil.copy(Path(__file__).with_name("shop.py"), shell.folder)
    with following("operating/deploy", "Three secured nodes") as guide:
        shell.run(guide.next("init --secure"))
        deployment.broker_command = guide.next("broker")
        deployment.start_brokers(1, 2, 3)
        eventually(checks.cluster_is_whole, deployment)
        shell.run(guide.next("health"))
        shell.run(guide.next("users add"), answer=SHOP_PASSWORD)
        shell.run(guide.next("grant-app"))
        deployment.worker_command = guide.next("worker")
    deployment.start_clients()
    deployment.start_prometheus()


def upgrade(deployment):
    deployment.shell.release = TREE
    with following("upgrading", "Brokers") as guide:
        health = guide.next("health")
        for node in 1, 2, 3:
            deployment.type(health)
            guide.says("Stop the broker with SIGTERM.")
            deployment.stop(f"node{node}")
            guide.says("Start the new release on the same directories.")
            deployment.start_brokers(node)
        guide.says("Then restart each `flowlog console` with the new release.")
        deployment.restart_console()
        checks.check_orders(deployment)
        guide.says("Stop all workers of the app.")
        deployment.restart_worker()


def let_people_log_in(deployment):
    shell = deployment.shell
    with following("operating/logins", "Let a person read a table") as guide:
        shell.run(guide.next("users add alice"), answer=ALICE_PASSWORD)
        shell.run(guide.next("grant-table"))
        deployment.reader = "alice", ALICE_PASSWORD
        checks.check_orders(deployment)
        for query in guide.rest():
            assert "sum" in shell.run(query, **password_variable(ALICE_PASSWORD))


def add_broker(deployment):
    with following("operating/resize", "Add a broker") as guide:
        deployment.type(*guide.rest())
    says("operating/watch", "Scrape every broker")
    deployment.reload_prometheus()
    assert any(4 in one.replicas for one in deployment.describe().partitions)


def replace_broker(deployment):
    deployment.lose_machines(3)
    checks.check_orders(deployment)
    with following("operating/repair", "In a secured cluster") as guide:
        deployment.type(*guide.rest())


def remove_broker(deployment):
    with following("operating/resize", "Remove a broker") as guide:
        deployment.type(guide.next("drain"))
        guide.says("Then stop it")
        deployment.stop("node4")
        deployment.type(guide.next("unregister"))
        guide.says("Delete its profile and all copies of `node4.pem`")
        deployment.shell.edit("flowlog.toml", r"(?:^\[profile\.node4\..*\n(?:[^[\n].*\n|\n)*)+", "")
        (deployment.shell.folder / "secrets/node4.pem").unlink()
        deployment.type(guide.next("--deny"))
        guide.says("Remove it from Prometheus's targets")
        deployment.reload_prometheus()


def renew_certificates(deployment):
    shell = deployment.shell
    files = dict.fromkeys((WORKER_HTTP, CONSOLE_HTTP), "secrets/http.pem")
    for node in deployment.nodes():
        for port in 9092, 9192, 9644:
            files[f"kafka{node}.example:{port}"] = f"secrets/node{node}.pem"
    before = {name: shell.read(name) for name in files.values()}
    with following("operating/security", "Renew certificates") as guide:
        deployment.type(*guide.rest())
    for address, name in files.items():
        assert shell.read(name) != before[name], f"{name} was not renewed"
        eventually(_serves_certificate, deployment, address, name)


def _serves_certificate(deployment, address, name):
    host, port = deployment.shell.with_free_ports(address).split(":")
    served = ssl.get_server_certificate((host, int(port))).strip()
    expect(served in deployment.shell.read(name), f"{address} does not serve {name}")


def back_up_and_restore(deployment):
    """All disks are lost some time after an incremental backup.

    Every order that was acknowledged before that backup began must come back, and no order that
    was sent after it ended. Each sink must end up with exactly the orders that came back.
    """
    shell, load, password = deployment.shell, deployment.load, password_variable(BACKUP_PASSWORD)
    with following("operating/backup", "Secured clusters") as guide:
        shell.run(guide.next("users add"), answer=BACKUP_PASSWORD)
        deployment.type(guide.next("acl add"), guide.next("acl add"))
        back_up = guide.next("flowlog backup")
    eventually(_dump_targets, deployment)
    checks.check_orders(deployment)
    shell.run(back_up, **password)
    with following("operating/backup", "Take backups") as guide:
        guide.says("Run the same command again")
        at_least = dict(load.acknowledged)
        output = shell.run(back_up, **password)
        at_most = load.sent_counts()
        assert "warning" not in output.lower(), output
        deployment.type(*guide.rest())
    checks.check_orders(deployment)  # Now every sink has orders that the backup lacks.

    deployment.lose_machines(1, 2, 3)
    with following("operating/backup", "Restore a secured cluster") as guide:
        guide.says("Stop all clients, including workers and consoles.")
        load.stop()
        guide.says("you can kill the workers")
        shell.kill("worker")
        shell.stop("console")
        *restore, list_groups, resync, back_up = guide.rest()
        deployment.type(*restore)
        kept = eventually(checks.read_topic, deployment)
        lost = load.go_back_to(kept, at_least=at_least, at_most=at_most)
        report(f"  {lost} orders are lost, all from after the cut")
        guide.says("Repeat this command until every group is empty")
        eventually(_check_groups_are_empty, deployment, list_groups)
        guide.says("Restore each sink's target to a time before the cut, or [resync the sink]")
        _restore_targets(shell.folder)
        shell.run(resync)
        guide.says("Then start the clients")
        deployment.start_clients()
        shell.run(back_up, **password)


def _check_groups_are_empty(deployment, list_groups):
    groups = json.loads(deployment.shell.run(f"{list_groups} -q -o json"))
    states = {group["state"].lower() for group in groups}
    expect(states == {"empty"}, f"some groups still have members: {groups}")


def _dump_targets(deployment):
    """Take snapshots of two sinks' targets, while the worker writes to them."""
    folder = deployment.shell.folder
    _copy_database(folder / "orders.db", folder / "orders.dump")
    shutil.rmtree(folder / "archive.dump", ignore_errors=True)
    files = set((folder / "archive").rglob("*"))
    shutil.copytree(folder / "archive", folder / "archive.dump", copy_function=_link)
    expect(files == set((folder / "archive").rglob("*")), "the archive changed during its copy")


def _link(source, target):
    try:
        Path(target).hardlink_to(source)
    except FileNotFoundError as error:
        raise NotYetError(error) from None


def _restore_targets(folder):
    _copy_database(folder / "orders.dump", folder / "orders.db")
    shutil.rmtree(folder / "archive")
    (folder / "archive.dump").rename(folder / "archive")


def _copy_database(source, target):
    with closing(sqlite3.connect(source)) as old, closing(sqlite3.connect(target)) as new:
        old.backup(new)


def restart_brokers(deployment):
    """After a restore, this shows that the nodes need neither `--voters` nor `--join` again."""
    profile = {says("operating/configuration", "FLOWLOG_PROFILE"): "admin"}
    with following("operating/deploy", "Restart one after the other") as guide:
        health = guide.next("health")
        for node in 1, 2, 3:
            guide.says("Stop a node with SIGTERM")
            deployment.stop(f"node{node}")
            deployment.start_brokers(node)
            deployment.shell.run(health, **profile)


def lose_quorum(deployment):
    """The survivor was in sync, so only orders that were never acknowledged may be lost."""
    load = deployment.load
    deployment.lose_machines(1, 2)
    with following("operating/lost-quorum", "Secured clusters") as guide:
        guide.says("Stop node 3 and all clients, including workers and consoles.")
        load.stop()
        guide.says("You can kill the workers")
        deployment.shell.kill("worker")
        deployment.shell.stop("node3", "console")
        deployment.type(*guide.rest())
        kept = eventually(checks.read_topic, deployment)
        lost = load.go_back_to(kept, at_least=load.acknowledged, at_most=load.sent_counts())
        report(f"  {lost} orders are lost, none of them acknowledged")
        guide.says("Start the clients again")
        deployment.start_clients()


def tier_a_topic(deployment):
    """The topic exists before the store does. It is deleted at the end, so that Kafka can join."""
    shell, numbers = deployment.shell, [str(number) for number in range(1, 20_001)]
    sizes = "-c segment.bytes=100000 -c local.retention.bytes=1"
    shell.run(f"flowlog topics create events -p 1 -r 3 {sizes} --profile admin")
    shell.write("events.txt", "\n".join(numbers))
    shell.run("flowlog produce events -X batch.size=20000 --profile admin < events.txt")
    with following("operating/tiered-storage", "Turn it on in a running cluster") as guide:
        guide.says("Add the store to `[broker]` in `flowlog.toml`")
        store = guide.block("toml").replace("/mnt/", "mnt/")
        shell.edit("flowlog.toml", r"^\[broker\]\n", f"[broker]\n{store}")
        guide.says("restart the brokers one at a time")
        restart_brokers(deployment)
        shell.run(guide.next("topics alter"))
        eventually(_has_remote_part, deployment, guide.next("topics describe"))
    read = shell.run(
        "flowlog consume events --from start --exit-at-end -q -o jsonl --profile admin"
    )
    assert [str(json.loads(line)["value"]) for line in read.splitlines()] == numbers
    shell.run("flowlog topics delete events --yes --profile admin")
    objects = shell.folder / "mnt/tiered/prod/topics"
    eventually(lambda _: expect(not any(objects.iterdir()), "objects are left"), deployment)


def _has_remote_part(deployment, describe):
    tiers = json.loads(deployment.shell.run(f"{describe} -q -o json")).get("tiers")
    expect(tiers and tiers[0]["local_start_offset"], f"all records are local: {tiers}")


def move_to_kafka(deployment):
    shell = deployment.shell
    with following("operating/migrate", "Move a secured cluster to Apache Kafka") as guide:
        _start_kafka(deployment, guide)
        guide.says("shows all six brokers as `up`")
        eventually(checks.cluster_is_whole, deployment)
        guide.says("Put the new nodes' addresses into `bootstrap` in `flowlog.toml`")
        addresses = json.dumps([f"kafka{node}.example:9092" for node in KAFKA_NODES])
        shell.edit("flowlog.toml", "^bootstrap = .*", f"bootstrap = {addresses}")
        shell.run(guide.next("drain"))
        add_voter = guide.next("quorum add")
        deployment.type(*(for_node(add_voter, 11, node) for node in KAFKA_NODES))
        checks.check_orders(deployment)
        guide.says("Restart workers and consoles one at a time with the new `flowlog.toml`")
        deployment.restart_console()
        deployment.restart_worker()
        guide.says("remove it from the quorum, stop it, and unregister it")
        remove_voter, unregister = guide.rest()
        for node in 1, 2, 3:
            shell.run(for_node(remove_voter, 1, node))
            deployment.stop(f"node{node}")
            shell.run(for_node(unregister, 1, node))
        guide.says("Remove the old nodes from Prometheus's targets.")
        deployment.reload_prometheus()
    deployment.voters = set(KAFKA_NODES)


def _start_kafka(deployment, guide):
    shell, java = deployment.shell, {"KAFKA_OPTS": QUICK_START["KAFKA_OPTS"]}
    shell.programs.append(fetched_distribution() / "bin")
    login, password = "secrets/admin.properties", shell.read("secrets/admin.password")
    shell.write(login, guide.file(login).replace("PASSWORD", password))
    shell.run(guide.next("kafka-features.sh"), **java)
    cluster_id = deployment.describe().cluster_id
    assert cluster_id in shell.run(guide.next("cluster info"))
    add_node = guide.next("add-node")
    deployment.type(*(for_node(add_node, 11, node) for node in KAFKA_NODES))
    format_disk = guide.next("kafka-storage.sh").replace("CLUSTER_ID", cluster_id)
    start = guide.next("kafka-server-start.sh")
    for node in KAFKA_NODES:
        name = f"kafka{node}/server.properties"
        settings = re.sub(r"(?<![A-Z])N\b", str(node), guide.file("server.properties"))
        shell.write(name, settings.replace("/var/lib/kafka", f"kafka{node}/data"))
        shell.run(format_disk.replace("server.properties", name), **java)
        shell.serve(f"kafka{node}", start.replace("server.properties", name), **java)


STEPS = {
    "upgrade": upgrade,
    "logins": let_people_log_in,
    "add": add_broker,
    "replace": replace_broker,
    "remove": remove_broker,
    "renew": renew_certificates,
    "restore": back_up_and_restore,
    "restart": restart_brokers,
    "quorum": lose_quorum,
    "tier": tier_a_topic,
    "kafka": move_to_kafka,
}

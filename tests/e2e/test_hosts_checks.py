"""Negative controls of `tests.e2e.hosts`: it notices wrong results, long pauses and bad advice."""

import math
import socket
import subprocess
import sys

import pytest

from tests.e2e.hosts.app import PARTITIONS, WINDOW_MS
from tests.e2e.hosts.checker import Row, batch_results, differences
from tests.e2e.hosts.faults import Harm, link_problems
from tests.e2e.hosts.isolation import OWN_MACHINE, ROOT
from tests.e2e.hosts.load import KEYS, SentOrder, orders_with
from tests.e2e.hosts.outcome import Outcome
from tests.e2e.hosts.pauses import Arrivals, longest_pauses, waits
from tests.e2e.hosts.probe_checks import describe_probes, probe_problems
from tests.e2e.hosts.reports import Finding, Probes
from tests.e2e.kill.network import RoutedNetwork, has_namespaces

ORDERS = [order for number in range(6) for order in orders_with(number, number * WINDOW_MS // 2)]
"""Each partition has two orders in each of three windows."""
KINDS = "window", "join", "call", "aggregate", "view", "sink"


@pytest.mark.parametrize("kind", KINDS)
def test_the_checker_notices_a_lost_result(kind):
    found = batch_results(ORDERS)
    assert differences(ORDERS, found) == []
    lost = found[kind].pop()
    line = differences(ORDERS, found)[0]
    assert f"{kind} is missing: [{lost}]" in line


@pytest.mark.parametrize("kind", sorted(set(KINDS) - {"view"}))
def test_the_checker_notices_a_doubled_result(kind):
    found = batch_results(ORDERS)
    found[kind].append(found[kind][0])
    [line] = differences(ORDERS, found)
    assert f"{kind} is too much: [{found[kind][0]}]" in line


@pytest.mark.parametrize("kind", ["window", "aggregate", "view"])
def test_the_checker_notices_an_order_that_is_summed_twice(kind):
    found = batch_results(ORDERS) | {kind: batch_results([ORDERS[0], *ORDERS])[kind]}
    lines = differences(ORDERS, found)
    assert lines
    assert all(kind in line for line in lines)


def test_the_view_may_skip_rows():
    found = batch_results(ORDERS)
    del found["view"][:-PARTITIONS]
    assert differences(ORDERS, found) == []


def test_a_pause_leaves_out_the_wait_of_the_producer():
    """One partition gets its orders a minute after the others, and holds up only the windows."""
    sent = [SentOrder(order, 61 if order.customer == KEYS[0] else 1) for order in ORDERS]
    arrivals = Arrivals()
    for key in KEYS:
        arrivals.note("join", Row(key, 5, 0), 63 if key == KEYS[0] else 4)
        arrivals.note("window", Row(key, 1, 0), 66)
    pauses = longest_pauses(waits(sent, arrivals), now_s=100)
    assert (pauses["join"], pauses["window"]) == (3, 5)
    assert pauses["sink"] == 99, "results that have not come are still waited for"


def test_nothing_is_due_before_its_order_is_acknowledged():
    found = waits([SentOrder(order) for order in ORDERS], Arrivals())
    assert {wait.due_s for wait in found} == {math.inf}


def test_the_table_marks_a_pause_by_the_promise_for_its_kind():
    row = Outcome("fault", pauses_s={"join": 46, "view": 2, "sink": 74}).row()
    assert "| **46 s** (!) | 74 s |" in row


def test_doctor_must_name_a_cut_link_and_not_advise_a_start():
    link = Finding("link", "broker 3 cannot reach broker 1", "check the network")
    behind = Finding("replicas", "orders-1 (not in sync: 3)", "start the brokers that are down")
    assert list(link_problems(1, 3, [link])) == []
    assert len(list(link_problems(1, 2, [link]))) == 1
    assert len(list(link_problems(1, 3, [behind]))) == 2


def test_a_worker_that_is_cut_off_must_say_so_and_give_up_its_tasks():
    harm = Harm("worker 11 is cut off", 11, must_give_up_tasks=True)
    ready = [(0, Probes(is_alive=True, is_ready=True, tasks=frozenset({"0_0"})))]
    making_way = [*ready, (20, Probes(is_alive=True, is_ready=False, tasks=frozenset()))]
    assert len(list(probe_problems(11, ready, harm))) == 2
    assert list(probe_problems(11, making_way, harm)) == []
    assert list(probe_problems(12, making_way, harm)) == ["worker 12 is not ready"]
    assert describe_probes(11, making_way) == "worker 11: alive, not ready, no tasks at 20 s"


@pytest.mark.skipif(not has_namespaces(), reason="needs root on Linux")
@pytest.mark.thorough
def test_the_network_loses_packets_without_telling_the_sender():
    code = "from tests.e2e.test_hosts_checks import lose_packets; lose_packets()"
    subprocess.run([*OWN_MACHINE, sys.executable, "-c", code], check=True, cwd=ROOT)


def lose_packets():
    """It runs in namespaces of its own, which take the network and the sockets with them."""
    network = RoutedNetwork([1, 2])
    network.open()
    with network.entered(2):
        listener = socket.create_server((network.address(2), 0))

    def connect(timeout_s):
        with network.entered(1):
            return socket.create_connection(listener.getsockname(), timeout_s)

    client = connect(30)
    server, _ = listener.accept()
    assert network.forget_connections(1) == 1
    client.sendall(b"lost")
    server.settimeout(0.5)
    with pytest.raises(TimeoutError):
        server.recv(4)
    connect(30).close()
    for harm in lambda: network.cut(1, 2), lambda: network.cut(2, 1), lambda: network.isolate(1):
        harm()
        with pytest.raises(TimeoutError):
            connect(0.5)
        network.heal()
        connect(30).close()

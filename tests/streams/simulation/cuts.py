"""Black holes, one-way cuts and hosts that vanish with their broker, while producers write.

A producer whose leader has vanished waits for up to a minute, and then delivers all. No record may be
late. While a quorum and one healthy worker are left, all results must be there soon, without a repair.
A worker that is cut off must not be ready, and only such a worker may give up its tasks.
"""

import random
from collections import defaultdict
from contextlib import closing
from functools import partial
from itertools import product
from math import inf

from flowlog.streams.runtime.readiness import unready_reason
from tests.streams.accepted_apps import Warnings
from tests.streams.random_apps import END_MS, START_MS
from tests.streams.simulation import runs
from tests.streams.simulation.hosts import HostSimulation
from tests.streams.simulation.lagging import TracedApp, Write, may_be_late, schedule
from tests.streams.simulation.network import BROKERS
from tests.streams.simulation.network_clients import TIMEOUT_S

RESUME_S = 45
PRODUCER_WAITS_S = 6, 6, 12, 12, 25, 60
OUTAGE_S = 25
"""The length of a fault that leaves no quorum, or no healthy worker."""


class Producers:
    """Each partition's producer. One that meets a vanished leader waits until its request times out."""

    def __init__(self, simulation, app):
        self._simulation, self._app = simulation, app
        self._waiting = defaultdict(list)
        self._timeout_s = simulation.random.choice(PRODUCER_WAITS_S)
        self.left_count = 0
        self.delivered_s = -inf

    def plan(self, writes):
        self.left_count += len(writes)
        for one in writes:
            self._simulation.plan(one.at_s, partial(self._send, one))

    def _send(self, one):
        waiting = self._waiting[one.topic, one.partition]
        waiting.append(one)
        if len(waiting) == 1:
            self._deliver(one.topic, one.partition)

    def _deliver(self, *part, has_timed_out=False):
        simulation, network = self._simulation, self._simulation.network
        if not network.serves("producer", part):
            is_silent = not (
                has_timed_out or network.connects("producer", network.leader(part).broker)
            )
            pause_s = self._timeout_s * simulation.random.uniform(0.8, 1) if is_silent else 1
            return simulation.plan(pause_s, partial(self._deliver, *part, has_timed_out=True))
        for one in self._waiting.pop(part):
            self._app.write(simulation, one)
            self.left_count -= 1
        self.delivered_s = simulation.network.now_s


# Each fault returns the hosts that it cuts off, or None if it leaves no quorum or no healthy worker.


def host_vanishes(simulation, host, broker):
    simulation.network.vanish(broker)
    simulation.kill(host)
    return set()


def broker_vanishes(simulation, host, broker):
    simulation.network.vanish(broker)
    return set()


def black_hole(simulation, host, broker):
    """Between a worker and one broker, two or all."""
    for other in {broker, *simulation.random.sample(BROKERS, simulation.random.choice((0, 1, 3)))}:
        simulation.network.cut(host, other)
        simulation.network.cut(other, host)
    return {host}


def one_way_cut(simulation, host, broker):
    simulation.network.cut(*simulation.random.choice(((host, broker), (broker, host))))
    return {host}


def connections_are_forgotten(simulation, host, broker):
    """Those of a broker's clients. New ones work."""
    for client in *simulation.workers, "producer":
        simulation.network.cut(client, broker)
    simulation.plan(TIMEOUT_S, partial(simulation.network.reconnect, broker))
    return set()


def quorum_vanishes(simulation, host, broker):
    for other in simulation.random.sample(BROKERS, simulation.random.choice((2, 3))):
        simulation.network.vanish(other)


def all_workers_are_cut(simulation, host, broker):
    for other in simulation.workers:
        simulation.network.cut(other, broker)


FAULTS = (
    *(host_vanishes, black_hole, one_way_cut, host_vanishes, broker_vanishes),
    *(connections_are_forgotten, one_way_cut, host_vanishes, quorum_vanishes, all_workers_are_cut),
)


class Story:
    """One fault while an app's input is written, and what went wrong."""

    def __init__(self, simulation, app, fault):
        self._simulation, self._app, self._fault = simulation, app, fault
        self._network, self._pick = simulation.network, simulation.random
        self._producers = Producers(simulation, app)
        self._began_s, self._host, self._cut_off = inf, "", set()
        self._left_group = set()
        self.problems = []

    def run(self):
        simulation, pick = self._simulation, self._pick
        simulation.start_workers(pick.randint(2, 3))
        simulation.settle(0.25)
        duration_s = self._plan_input()
        simulation.run_for(pick.uniform(0.3, 0.7) * duration_s)
        self._begin(pick.choice(list(simulation.workers)))
        sessions = simulation.sessions()
        if self._cut_off is None:
            self._run_until(lambda: self._network.now_s > self._began_s + OUTAGE_S)
        else:
            self._check_that_results_resume()
        if self._fault is quorum_vanishes and any(one.context.stop.is_set() for one in sessions):
            self.problems.append("a worker gave up its tasks while the cluster was away")
        if self._cut_off is not None and (healthy := self._left_group - self._cut_off):
            self.problems.append(f"{healthy} made way, but was not cut off")
        self._heal()
        self._wait_for_results(self._network.now_s)
        simulation.settle()
        self.problems += self._differences()
        self._run_until(lambda: not self._unready(), limit_s=5)
        self.problems += [f"{host} stays unready" for host in self._unready()]

    def _plan_input(self):
        """The producers are heard within the app's wait, so the rule allows no late record."""
        app = self._app
        app.records.sort()
        parts = list(product("ab", range(app.partitions)))
        writes = schedule(self._pick, app.records, app.partitions, app.wait_s, keeps_talking=True)
        writes = [Write(0, *part, START_MS // 2, None) for part in parts] + writes
        assert not may_be_late(writes, grace_ms=app.grace_ms, wait_s=app.wait_s)
        end_s = max(one.at_s for one in writes)
        for last in {(one.topic, one.partition): one for one in writes}.values():
            while (at_s := last.at_s + 0.9 * app.wait_s) < end_s:
                writes.append(last := last._replace(at_s=at_s, record=None))
        self._producers.plan(writes + [Write(end_s, *part, END_MS, None) for part in parts])
        return end_s

    def _begin(self, host):
        """Begin the fault, between two steps or within one of the host's commits."""
        simulation, pick = self._simulation, self._pick

        def strike():
            part = pick.choice("ab"), pick.randrange(self._app.partitions)
            broker = self._network.leader(pick.choice((part, part, "traced"))).broker
            simulation.note(f"{self._fault.__name__}: {host}, broker {broker}")
            simulation.fault_counts[self._fault.__name__] += 1
            self._began_s, self._host = self._network.now_s, host
            simulation.at_commit = lambda *_: None
            self._cut_off = self._fault(simulation, host, broker)

        if point := pick.choice((None, "flushed", "offsets", "committed")):
            simulation.at_commit = lambda *place: place == (host, point) and strike()
            self._run_until(lambda: self._began_s < inf, limit_s=0.5)
        if self._began_s == inf:
            strike()

    def _check_that_results_resume(self):
        simulation = self._simulation
        if self._fault is host_vanishes and self._pick.random() < 0.5:
            simulation.plan(self._pick.uniform(5, 30), self._heal)  # Its tasks move once more.
        self._wait_for_results(self._began_s)
        self.problems += [f"during the fault: {text}" for text in self._differences()]
        simulation.note(f"all results are there after {self._network.now_s - self._began_s:.0f} s")
        for host in self._cut_off:
            if not self._needs_no_cut_broker(host):
                self._run_until(partial(self._is_unready, host), limit_s=RESUME_S / 2)
                if not self._is_unready(host):
                    self.problems.append(f"{host} is cut off, and ready")

    def _wait_for_results(self, since_s):
        """The time for which the producers themselves wait does not count."""
        producers = self._producers
        self._run_until(lambda: not producers.left_count)
        left_s = max(since_s, producers.delivered_s) + RESUME_S - self._network.now_s
        self._run_until(lambda: not self._differences(), limit_s=left_s)

    def _needs_no_cut_broker(self, host):
        needed = self._simulation.workers[host].reach._needed
        return all(self._network.connects(host, broker.node_id) for broker in needed)

    def _heal(self):
        self._simulation.note("all is repaired")
        self._network.heal()
        self._simulation.start(self._host)

    def _run_until(self, is_done, limit_s=inf):
        end_s = self._network.now_s + limit_s
        while not is_done() and self._network.now_s < end_s:
            self._simulation.run_for(0.25)
            for host, worker in self._simulation.workers.items():
                if worker.reach.is_making_way and host not in self._left_group:
                    self._left_group.add(host)
                    self._simulation.fault_counts["makes way"] += 1
                    self._simulation.note(f"{host} makes way")

    def _is_unready(self, host):
        session = self._simulation.workers[host].session
        return session is None or bool(session.reach.unready_reason())

    def _unready(self):
        workers = self._simulation.workers.items()
        return [host for host, one in workers if one.session is None or unready_reason(one.session)]

    def _differences(self):
        return list(self._app.differences(*self._app.read(self._simulation), set()))


def run(seed, schedule=0):
    """Another `schedule` gives the same app and fault with other producers and timing."""
    app = TracedApp(random.Random(seed))
    with (
        Warnings() as warnings,
        closing(HostSimulation(app.app, seed + (schedule << 32))) as simulation,
    ):
        story = Story(simulation, app, FAULTS[seed % len(FAULTS)])
        story.run()
        return runs.Outcome(app, simulation, story.problems, list(warnings))


def problem(seed, schedule=0):
    """What went wrong with this seed; "" if nothing did."""
    return runs.problem(seed, schedule, run)

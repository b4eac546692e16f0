"""A network for the cluster in memory: three brokers that can vanish, and links that can lose packets.

Each partition, group and transactional id has a broker. When the cluster has not heard from that broker
for its session timeout, another one takes over with a higher epoch. Nobody gets an error: requests wait.
"""

from dataclasses import dataclass
from math import inf

from flowlog.streams.ports import Replicas

BROKERS = 0, 1, 2


@dataclass
class Leader:
    """The broker of a partition or a coordinator's key, and since when it is that."""

    broker: int
    epoch: int = 0
    since_s: float = -inf


class Network:
    """Brokers are numbers, and the workers' hosts are names."""

    def __init__(self, cluster, pick, session_s):
        self._cluster, self._pick, self._session_s = cluster, pick, session_s
        self._leaders = {}
        self._fenced = set()
        self.down_since_s = {}
        self.lost_since_s = {}
        """By sender and receiver."""
        self.timed_out_s = {}
        """By broker, when the workers gave up connections to it that a firewall had forgotten."""
        cluster.replicas = Replicas(3, 3)

    @property
    def now_s(self):
        return self._cluster.clock.now_s

    @property
    def has_quorum(self):
        return len(self.down_since_s) < 2

    def leader(self, key):
        for broker, since_s in self.down_since_s.items():
            is_due = self.now_s >= since_s + self._session_s and self.has_quorum
            if is_due and broker not in self._fenced:
                self._fenced.add(broker)
                self._cluster.replicas = Replicas(3, 2)
                self._elect({broker})
        if key not in self._leaders:
            self._leaders[key] = Leader(self._any_broker())
        return self._leaders[key]

    def delivers(self, host, broker):
        """Whether the host's requests reach the broker."""
        return broker not in self.down_since_s and (host, broker) not in self.lost_since_s

    def connects(self, host, broker):
        """Whether the responses come back too."""
        return self.delivers(host, broker) and (broker, host) not in self.lost_since_s

    def serves(self, host, key):
        return self.has_quorum and self.connects(host, self.leader(key).broker)

    def unheard_since_s(self, host, key, dead_since_s):
        """Since when a coordinator has missed the host's heartbeats. A new one starts the count again."""
        leader = self.leader(key)
        if not self.has_quorum or leader.broker in self.down_since_s:
            return inf
        links = (host, leader.broker), (leader.broker, host)
        since_s = min(dead_since_s, *(self.lost_since_s.get(link, inf) for link in links))
        return max(since_s, leader.since_s)

    def cut(self, sender, receiver):
        self.lost_since_s[sender, receiver] = self.now_s

    def reconnect(self, broker):
        """All clients have noticed that their connections to it are dead, or are about to."""
        self.lost_since_s, self.timed_out_s[broker] = {}, self.now_s

    def vanish(self, broker):
        self.down_since_s[broker] = self.now_s

    def heal(self):
        """Mend all links, and bring the brokers back. Those that nobody has replaced get new epochs."""
        returning = set(self.down_since_s)
        self.down_since_s, self.lost_since_s, self._fenced = {}, {}, set()
        self._cluster.replicas = Replicas(3, 3)
        self._elect(returning)

    def _elect(self, former):
        for leader in self._leaders.values():
            if leader.broker in former:
                leader.broker, leader.since_s = self._any_broker(), self.now_s
                leader.epoch += 1

    def _any_broker(self):
        return self._pick.choice([broker for broker in BROKERS if broker not in self._fenced])

"""Stands in for `flowlog app rebuild` in a simulation. The decisions are those of `next_step`."""

from flowlog.client.offsets import Partition
from flowlog.streams.control import rebuild
from flowlog.streams.control.rebuild import Progress, ProgressPair
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.transports.memory.admin import MemoryVersions

TRIES_MAX = 4


def progress_of(cluster, name):
    group = cluster.group(name)
    if not group.is_stable:
        return Progress()
    offsets = {Partition(*part): 0 for one in group.members.values() for part in sorted(one.owned)}
    finished, times, own = {}, {}, set()
    for entry in group.offsets.values():
        part, position = Partition(entry.topic, entry.partition), decode_position(entry.metadata)
        if part in offsets and position is not None:
            offsets[part], finished[part] = entry.offset, position.finished
            times[part] = position.stream_time_ms
            own.update(position.sent)
    ends = {part: cluster.log(part.topic, part.number).end_offset for part in offsets}
    return Progress(offsets, finished, times, ends, frozenset(own))


class RebuildLeader:
    """Begins at once, and plans its own steps until the new version is live."""

    def __init__(self, simulation, live, new):
        self._simulation, self._clock = simulation, simulation.cluster.clock
        self._names = live.topology().app, new.topology().app
        self._timed = rebuild.timed_topics(new.topology(), self._names[0])
        self._log = MemoryVersions(simulation.cluster, self._names[0])
        self._before, self._before_s = ProgressPair(Progress(), Progress()), 0.0
        self._try_count, self._next_try_s = 0, 0.0
        own = {topic.name for topic in new.topology().internal_topics}
        followed = tuple(sorted(set(new.topology().source_topics()) - own))
        self._append(self._log.refresh().then(next=2, step="building", followed=followed))
        simulation.add_version(new)
        self._poll()

    def _append(self, entry):
        assert self._log.append(entry)
        self._since_s = self._clock.now_s
        self._simulation.note(f"rebuild: {entry.step or 'the new version is live'}")

    def _poll(self):
        versions, now_s = self._log.refresh(), self._clock.now_s
        now = ProgressPair(*(progress_of(self._simulation.cluster, name) for name in self._names))
        step = rebuild.next_step(versions, self._before, now, self._timed)
        if step == "":
            self._append(versions.settled(live=2, replaced=1))
            return
        if step is not None and now_s > self._next_try_s:
            self._append(versions.then(step=step))
        elif step is None and versions.step != "building":
            is_level = now.is_level(versions.number, versions.followed)
            if now_s - self._since_s > (rebuild.AGREE_S if is_level else rebuild.GIVE_UP_S):
                self._try_count += 1
                assert self._try_count < TRIES_MAX, f"no switch: {now.disagreeing(self._timed)}"
                self._next_try_s = now_s + rebuild.PAUSE_S * 2**self._try_count
                self._append(versions.then(step="building"))
        if now_s - self._before_s > rebuild.BACKLOG_S:
            self._before, self._before_s = now, now_s
        self._simulation.plan(rebuild.POLL_INTERVAL_S, self._poll)

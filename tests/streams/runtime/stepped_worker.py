"""One worker on a cluster in memory. The test decides its partitions, its input and the time."""

from msgspec.structs import replace

from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.ports import CommitRefusedError, Committed
from flowlog.streams.progress.watermarks import watermark_in
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.runtime.memory.worker import MemoryWorker
from flowlog.streams.runtime.readiness import unready_reason
from flowlog.streams.stored.positions import decode_position, encode_position
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.log import Transaction

ROW = b"k", b"1", 5, None, None


class SteppedWorker:
    """All topics have two partitions. Time stands still unless a test moves `now_s`."""

    def __init__(self, app, *, is_incremental=True, versions=None, **options):
        self.cluster = MemoryCluster(is_incremental=is_incremental)
        self.topology = app.topology()
        prepare_topics(MemoryAdmin(self.cluster), self.topology, partitions=2)
        if versions is not None:
            VersionLog(MemoryAdmin(self.cluster), "app").append(replace(versions, number=1))
        self.group = self.cluster.group(self.topology.app)
        self.group._assign = self._set_target
        self._parts = set()
        self.sent = []
        """Topic and value of each output row, committed or not."""
        self.points = []
        self.refuses = None
        """What the next commits raise."""
        self.worker = MemoryWorker(app, self.cluster, Disk(), **options)
        self.worker.machine.at = self._at
        self.worker.step()
        self.session = self.worker.session
        self.input, self.output = self.session.context.input, self.session.context.output
        self.stop = self.session.context.stop
        self.tasks = self.session.tasks.running
        self._write, self.cluster.write = self.cluster.write, self._note_write
        self.now_s += 0.2

    # What the test does

    @property
    def now_s(self):
        return self.cluster.clock.now_s

    @now_s.setter
    def now_s(self, now_s):
        self.cluster.clock.now_s = now_s

    @property
    def versions(self):
        return self.session.context.guard._log.versions

    @versions.setter
    def versions(self, versions):
        self.session.context.guard._log.versions = versions

    def assign(self, *parts):
        """A rebalance that adds these partitions. Their restores end with the next step."""
        self._parts.update(parts)
        self._rebalance()

    def revoke(self, *parts):
        self._parts.difference_update(parts)
        self._rebalance()

    def lose(self):
        """The group drops the worker, which joins again and gets nothing."""
        self._parts.clear()
        self.group.leave(self.input.member)
        self._rebalance()

    def write(self, part, count=1, row=ROW, transaction=None):
        for _ in range(count):
            self._write(part[0], row, part[1], transaction)

    def hide(self, part, count=1):
        """Write records in a transaction; return the function that ends it."""
        transaction = Transaction(self.now_s)
        self.write(part, count, transaction=transaction)
        return lambda is_aborted=False: self.cluster.end_transaction(
            transaction, is_aborted=is_aborted
        )

    def commit_for(self, group, part, offset, position):
        """Commit as another worker."""
        self.cluster.commit_offsets(group, [Committed(*part, offset, encode_position(position))])

    def step(self, counts=None, *, after_s=0):
        """Write so many records, and run one pass of the loop."""
        self.now_s += after_s
        self.input.keep_alive()
        for part, count in (counts or {}).items():
            self.write(part, count)
        self.worker.step()

    # What it sees

    @property
    def task(self):
        return self.tasks[TaskId(0, 0)]

    @property
    def paused(self):
        return self.input._paused & self._parts

    @property
    def committed(self):
        return {part: entry.offset for part, entry in self.group.offsets.items()}

    def position(self, part):
        return decode_position(self.group.offsets[part].metadata)

    def commit_count(self):
        """Since the last look."""
        count = self.points.count("committed")
        self.points.clear()
        return count

    def unready_reason(self):
        return unready_reason(self.session)

    def watermarks(self):
        """The states in the committed watermarks of the task that reads partition 0."""
        [topic] = self.task.progress.watermarks.sent
        messages, _ = self.cluster.log(topic, 0).read()
        watermarks = [watermark_in(one) for one in messages if one.key() is None]
        return [watermark.state for watermark in watermarks if watermark.writers & 1]

    def _set_target(self):
        for member in self.group.members.values():
            member.target = set(self._parts)

    def _rebalance(self):
        self.group._rebalance()
        for _ in "lost", "revoked", "assigned":
            self.input._follow_group(self.session.membership)

    def _at(self, point):
        self.points.append(point)
        if point == "flushed" and self.refuses is not None:
            raise self.refuses

    def _note_write(self, topic, row, *rest):
        if row[0] is not None and not topic.endswith("-changelog"):
            self.sent.append((topic, row[1]))
        return self._write(topic, row, *rest)


def refusal():
    return CommitRefusedError("fenced")

"""The worker of `app.test()`, for tests that run its tasks one by one."""

from flowlog.streams.runtime.memory.lockstep import LockstepWorker
from flowlog.streams.transports.memory.log import Message as Message


class Sandbox(LockstepWorker):
    """Tasks come from the real `Session`, and get their input and their commits from it."""

    @classmethod
    def of(cls, driver):
        """The worker of a `TestDriver`."""
        driver._worker.__class__ = cls
        return driver._worker

    def start(self, *, wipe_state=False):
        """Tasks begin with nothing to commit, as if they had announced themselves."""
        super().start(wipe_state=wipe_state)
        self.session.committer.has_new_tasks = False
        for task in self.running().values():
            task.progress.start_watermarks()
            task.progress.needs_commit = False

    def topic(self, name):
        """Its records by partition."""
        return [log.read()[0] for log in self.logs(name)]

    def deliver(self):
        """Give all tasks their new input."""
        self.work(0)

    def process(self, task, *, limit):
        """Process one batch of at most `limit` records; return whether there were any."""
        self.deliver()
        task.calls.look_ahead(task.inputs)
        return bool(task.process(limit))

    def change_matches(self, changes):
        for name, (_, partitions) in changes.items():
            self.replace_topic(name, partitions)

    def move(self, tasks, *, wipe_state=False, lost_count=0):
        """Commit, and start these tasks again while the others keep running.

        `lost_count`: they processed so many more records each, and their worker died.
        """
        self.deliver()
        self.commit()
        for task in tasks if lost_count else ():
            task.process(lost_count)
            task.flush()
        session = self.session
        parts = [(topic, task.partition) for task in tasks for topic in task.topics]
        session.tasks.close(parts)
        session.context.input.member.owned.difference_update(parts)
        for task in tasks if wipe_state else ():
            for name in task.stores:
                del self._stores[name, task.partition]
        self._take_tasks(session)

    def close(self):
        self.crash()

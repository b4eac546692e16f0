"""Runs a source without a broker, as a worker would."""

import msgspec

import flowlog as fl


class Driver:
    """Collects what a source yields. Its positions go through JSON, and outlive a `stop`."""

    def __init__(self, source):
        self.source, self.positions = source, {}
        self.records, self.bad_rows = [], []
        self._chunks, self._has_waited = None, False

    def _wait(self, seconds):
        self._has_waited = True

    def step(self):
        """Take one chunk."""
        if self._chunks is None:
            run = fl.io.SourceRun(
                app="a", name="s", positions=dict(self.positions), wait=self._wait
            )
            self._chunks = self.source.read(run)
        try:
            chunk = next(self._chunks)
        except Exception:
            self._chunks = None
            raise
        self.records += chunk.records
        self.bad_rows += chunk.bad_rows
        changed = self.positions | msgspec.json.decode(msgspec.json.encode(chunk.positions))
        self.positions = {name: one for name, one in changed.items() if one is not None}

    def poll(self):
        """Let it look at its files at least once, and return all values so far."""
        for _ in range(2):
            self._has_waited = False
            while not self._has_waited:
                self.step()
        return self.values

    @property
    def values(self):
        return [one.value if isinstance(one, fl.Rec) else one for one in self.records]

    def stop(self):
        if self._chunks is not None:
            self._chunks.close()
        self._chunks = None

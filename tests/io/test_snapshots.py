"""Steps wait for the snapshots of their tables."""

import threading

import pytest

import flowlog as fl
from flowlog.streams.runtime.worker import Worker
from tests.waiting import wait_until


class Names:
    """Its snapshot has one row, which comes when `may_copy` is set."""

    info = fl.io.SourceInfo(description="names", value=str, key=str, has_snapshot=True)

    def __init__(self):
        self.may_copy, self.has_started = threading.Event(), threading.Event()

    def read(self, run):
        self.has_started.set()
        while not self.may_copy.is_set():
            run.wait(0.02)
            yield fl.io.Chunk()
        yield fl.io.Chunk([fl.rec("Ada", key="c1")])
        yield fl.io.Chunk(positions={"snapshot": True})


@pytest.mark.thorough
def test_a_record_that_is_older_than_the_snapshot_finds_its_row(tmp_path):
    app, names, stop = fl.App("waits", partitions=1), Names(), threading.Event()
    orders, parcels = app.topic("orders", key=str, value=int), app.topic("parcels", value=str)

    @app.join(orders, app.table(app.source("names", names)), how="left", to=parcels)
    def pack(order: int, name: str | None) -> str:
        return f"{order} to {name}"

    with fl.Broker() as broker:
        worker = Worker(app, bootstrap=broker.bootstrap, state_dir=tmp_path)
        thread = threading.Thread(target=worker.run, args=(stop,), kwargs={"owns_process": False})
        thread.start()
        try:
            assert names.has_started.wait(60)
            assert "snapshots" in worker.unready_reason()
            with app.connect(broker.bootstrap) as client:
                client.send(orders, 5, key="c1")
                names.may_copy.set()
                wait_until(worker.is_ready, what="a ready worker")
                with client.subscribe(parcels, start="earliest") as feed:
                    assert next(feed).value == "5 to Ada"
        finally:
            stop.set()
            thread.join()

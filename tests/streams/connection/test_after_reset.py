"""A program that stays connected while its app is reset."""

import sys
from subprocess import run

import pytest

import flowlog as fl
from tests.e2e.running_worker import RunningWorker
from tests.waiting import stretched

WAIT_MS = round(stretched(30) * 1000)


@pytest.mark.thorough
def test_it_reads_a_table_whose_repartition_topic_was_replaced(app, flowlog_broker, tmp_path):
    def declare(app):
        words = app.topic(f"{app.name}-words", key=str, value=str)
        return words, words.by(str.upper, key=str, name="upper").count(name="counts")

    bootstrap, program = flowlog_broker.bootstrap, fl.App(app.name, partitions=2)
    declare(app)
    words, counts = declare(program)
    with program.connect(bootstrap) as client:

        def send_and_count():
            sent = client.send(words, "tea", key="k")
            return client.get(counts, "TEA", after=sent, wait=WAIT_MS)

        with RunningWorker(app, bootstrap, tmp_path / "first"):
            assert send_and_count() == 1
        reset = "app", "reset", app.name, "--yes", "-b", bootstrap
        run([sys.executable, "-m", "flowlog", *reset], check=True, cwd=tmp_path)
        with RunningWorker(app, bootstrap, tmp_path / "second"):
            assert send_and_count() == 2

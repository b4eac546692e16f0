"""Two tables of one task behind a repartition topic, of which one needs its time.

PAGES_FAULT is for a worker of a release. With "due", it emits only the first of the windows that close
together. With "commit", it is killed in an open transaction.
"""

import os
import signal

import flowlog as fl

app = fl.App("pages", partitions=2)
pages = app.topic("hits", value=str).by(str, name="page")
pages.count(name="totals")
minutes = pages.count(name="minutes", window=fl.tumbling("1m", grace="1m"), emit="close")
minutes.to(app.topic("closed-minutes", key=fl.Windowed[str], value=int))


def stall_due_results():
    from flowlog.streams.operators.operator import Operator
    from flowlog.streams.runtime.jobs import due_results

    step = due_results.DueResultsJob.step

    def first_step(job, hold, is_over):
        if hold.stages and hold.task in begun:
            return False
        begun.extend([hold.task] * bool(hold.stages))
        return step(job, hold, lambda: True)

    begun = []
    Operator.step_rows = due_results.CHUNK_ROWS = 1
    due_results.DueResultsJob.step = first_step


def die_in_transaction():
    """It needs the transport librdkafka, which every release has."""
    import confluent_kafka

    class DyingProducer(confluent_kafka.Producer):
        has_rows = False

        def produce(self, topic, *arguments, **options):
            self.has_rows |= topic.endswith(("-repartition", "closed-minutes"))
            super().produce(topic, *arguments, **options)

        def commit_transaction(self, *arguments):
            if self.has_rows:
                self.flush()
                os.kill(os.getpid(), signal.SIGKILL)
            super().commit_transaction(*arguments)

    confluent_kafka.Producer = DyingProducer


if fault := os.environ.get("PAGES_FAULT"):
    {"due": stall_due_results, "commit": die_in_transaction}[fault]()

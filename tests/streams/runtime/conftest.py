import pytest

from tests.streams.runtime.stepped_worker import SteppedWorker


@pytest.fixture
def start():
    """Start a worker, and run it until the tasks of these partitions have committed once."""
    runs = []

    def start(app, *parts, **options):
        runs.append(run := SteppedWorker(app, **options))
        if parts:
            run.assign(*parts)
            run.step()
            run.commit_count()
        return run

    yield start
    for run in runs:
        run.worker.close()

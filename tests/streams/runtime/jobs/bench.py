"""One job without the worker's loop: the test polls it, and takes its steps."""

from flowlog.client.errors import ClientError
from flowlog.streams.runtime.jobs.barrier import CHECK_S
from flowlog.streams.stored.versions import VersionRole


def always():
    return True


def never():
    return False


def away(*_, **__):
    raise ClientError("away", code="TIMED_OUT")


def job_of(run, kind):
    """The job of a `SteppedWorker`."""
    return next(one for one in run.session.loop._scheduler._jobs if isinstance(one, kind))


def next_pass(run):
    """Begin a pass in which the jobs may ask the cluster."""
    run.now_s += CHECK_S + 0.01
    run.session.loop._scheduler._barriers.begin_pass()


def set_role(run, monkeypatch, **role):
    monkeypatch.setattr(type(run.session.context.guard), "role", VersionRole(**role))

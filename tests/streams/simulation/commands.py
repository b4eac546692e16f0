"""The commands that change an app, without their questions, for `WorkerSimulation.command`."""

from contextlib import contextmanager
from functools import partial

from flowlog.streams.control.commands.connector_removal import prepare_removal
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.forget.forget import prepare_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.commands.repartition.repartition import prepare_repartition
from flowlog.streams.control.commands.reset import FROM_START, prepare_reset, survey_reset
from flowlog.streams.control.commands.sink_resync import prepare_sink_resync
from flowlog.streams.control.commands.source_resync import prepare_source_resync
from flowlog.streams.queries.texts import key_from_text


def reset(app, *, has_code=True, begin=FROM_START, own_topics=None):
    def run(admin):
        topology = app.topology()
        survey = partial(survey_reset, admin, topology.app, topology if has_code else None, begin)
        return run_command(prepare_reset(admin, survey, own_topics))

    return run


def repartition(app, partitions):
    return lambda admin: run_command(prepare_repartition(admin, app.topology(), partitions))


def forget(app, key, tables=()):
    def run(admin):
        topology = app.topology()
        plan = plan_forget(
            topology, key, lambda node: key_from_text(node.state_key_serde, key), tables
        )
        return run_command(prepare_forget(admin, topology, plan, admin.clock.sleep, _ignore))

    return run


def rebuild(simulation, app, *, workers=1, **options):
    """The new version's workers are machines of the simulation, so they outlive the command."""

    def run(admin):
        @contextmanager
        def worker():
            simulation.add_version(app)
            simulation.start_workers(workers)
            yield admin.clock.sleep

        command = Rebuild(admin, app.topology(), None, simulation.note, **options)
        if command.has_switched():
            command.clean_up()
            return
        with command.apply(command.plan(), worker):
            pass

    return run


def promote(simulation, app, **options):
    return rebuild(simulation, app, kind="promote", **options)


def rollback(simulation, app, **options):
    """`app`: the code of the previous version."""
    return rebuild(simulation, app, kind="rollback", **options)


def abort(simulation, app):
    return lambda admin: Rebuild(admin, app.topology(), None, simulation.note).abort()


def resync_sink(app, name, **options):
    return lambda admin: run_command(
        prepare_sink_resync(admin, connector_named(app, name), _ignore, **options)
    )


def resync_source(app, name, **options):
    return lambda admin: run_command(
        prepare_source_resync(admin, app.topology(), connector_named(app, name), _ignore, **options)
    )


def remove_connector(app, name):
    def run(admin):
        run_command(command := prepare_removal(admin, connector_named(app, name)))
        return command.plan

    return run


def _ignore(text):
    pass


def connector_named(app, name):
    return next(one for one in app.topology().connectors if one.name == name)

"""What simulated workers publish in their app's type log."""

from contextlib import closing

import flowlog as fl
from flowlog.client.topics import NewTopic
from flowlog.streams.control.logs.type_log import TypeLog
from flowlog.streams.topology.graph.names import types_topic
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands


def simulated(app):
    return closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False)))


def published_formats(simulation):
    simulation.settle()
    log = simulation.finish(
        simulation.command(lambda admin: TypeLog(admin, types_topic("shop")).read())
    )
    return {one.topic: one.value["format"] for one in log.current.values()}


def counting(version, output):
    app = fl.App("shop", version=version)
    app.topic("clicks", value=str).count(name="counts").to(app.topic("out", value=output))
    return app


def test_a_new_version_publishes_its_types_only_at_the_switch():
    with simulated(counting(1, fl.int32)) as simulation:
        simulation.start_workers(1)
        simulation.write("clicks", (b"a", b"", 5_000, None, None))
        assert published_formats(simulation)["out"] == "int32"
        command = simulation.command(commands.rebuild(simulation, counting(2, fl.int64)))
        while len(simulation.sessions()) < 2 and not command.outcome.done():
            simulation.run_for(0.01)
        assert not simulation.sessions()[-1].context.guard.role.is_live
        assert not any(
            b"int64" in one.value() for one in simulation.cluster.read(types_topic("shop"))
        )
        simulation.finish(command)
        assert published_formats(simulation)["out"] == "int64"


def test_a_pattern_publishes_each_new_match_and_matches_no_type_log():
    app = fl.App("shop")
    app.topics_matching(".*", value=fl.int32).to(app.topic("out", value=fl.int64))
    with simulated(app) as simulation:
        simulation.start_workers(1)
        assert published_formats(simulation) == {"out": "int64"}
        for name in types_topic("other"), "late":
            new = NewTopic(name, 1)
            simulation.finish(simulation.command(lambda admin, new=new: admin.create_topic(new)))
        simulation.run_for(60)
        assert published_formats(simulation) == {"out": "int64", "late": "int32"}

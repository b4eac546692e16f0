"""New clusters agree on one random id: `python -m tests.simulation.full.founding [SEEDS]`."""

import logging
import sys
from unittest.mock import patch

from flowlog.broker.controller.metadata_log import TOPIC_ID
from flowlog.broker.raft import founding
from flowlog.broker.raft.derived_id import id_of_voters
from flowlog.broker.storage.directory_files import VOTERS
from flowlog.broker.storage.files.names import CLUSTER_ID, directory_name
from tests.fakes.simulated_cluster import DATA, PORT, simulated_cluster
from tests.fakes.simulation import World

from .backups import Site, site_of


def start_all(site):
    """Return the one id that all brokers have."""
    site.start(*site.brokers)
    [found] = {one.node.directory.cluster_id for one in site.brokers}
    return found


def founders_crash(seed):
    """Disks are lost only before the first epoch: later, that could be the loss of a majority."""
    world, final = World(seed), set()
    draw = world.random
    world.delay_max_s = draw.choice((0.002, 0.1, 0.5))
    count = draw.choice((2, 3, 3, 5))
    with simulated_cluster(world, {}, count=count + 1, voter_count=count) as brokers:

        def check():
            quorums = (one.node.quorum for one in brokers if one.node)
            final.update(one.cluster_id for one in quorums if one.leader_epoch)
            assert len(final) <= 1, f"seed {seed}: two ids are in an epoch"

        for _ in range(12):
            one = draw.choice([brokers[0], *brokers])
            draw.choice((one.kill, one.lose_power, *[one.lose_disk] * 2 * (not final)))()
            for broker in brokers:
                if not broker.process.is_alive and draw.random() < 0.8:
                    broker.start()
            world.run(draw.random() * draw.choice((0.05, 0.3, 1.5)), until=check)
        world.delay_max_s = 0.002
        assert final <= {start_all(Site(world, brokers))}, f"seed {seed}: the id has changed"


def an_id_lasts_until_all_disks_are_lost(*, has_derived_id):
    draw_id = id_of_voters if has_derived_id else founding.draw_id
    with site_of() as site:
        with patch("flowlog.broker.cluster.folder_ids.draw_id", draw_id):
            first = start_all(site)
        site.create_topic(1, 2, 3)
        site.write()
        for broker in site.brokers:
            broker.kill()
            broker.files.remove(f"{DATA}/meta.properties")
            if has_derived_id:
                broker.files.remove(f"{DATA}/{directory_name(TOPIC_ID, 0)}/{CLUSTER_ID}")
        site.brokers[0].lose_disk()
        site.brokers[0].start()
        site.world.run(2)
        assert start_all(site) == first
        site.write()
        for broker in site.brokers:
            broker.lose_disk()
        assert start_all(site) != first


def nodes_with_another_list_of_voters_stay_out_until_they_join():
    with site_of() as site:
        site.brokers[0].properties[VOTERS] = f"1@broker1:{PORT}"
        for broker in site.brokers:
            broker.start()
        site.world.run(5)
        assert [one.node.quorum.leader_epoch for one in site.brokers] == [1, 0, 0]
        first, second, _ = site.brokers
        second.kill()
        second.properties |= {VOTERS: "", "controller.quorum.bootstrap.servers": f"broker1:{PORT}"}
        site.start(second)
        first.kill()
        first.properties["cluster.id"] = "A" * 22
        first.start()
        site.wait(lambda: "says cluster.id" in str(first.exit_error), "keep an id that is final")


if __name__ == "__main__":
    logging.disable()
    an_id_lasts_until_all_disks_are_lost(has_derived_id=False)
    an_id_lasts_until_all_disks_are_lost(has_derived_id=True)
    nodes_with_another_list_of_voters_stay_out_until_they_join()
    for seed in range(int(sys.argv[1]) if sys.argv[1:] else 6):
        founders_crash(seed)

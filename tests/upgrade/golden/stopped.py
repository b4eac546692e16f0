"""The part of an archive with a broker that was stopped cleanly. From 0.2.0 on, it has a tiered topic."""

from tests.broker.tiering.operating import QUICK, TIERED, objects, problems, wait_offloaded
from tests.upgrade.golden.site import Site
from tests.upgrade.golden.stories.topics import Topics
from tests.upgrade.golden.story import Story
from tests.upgrade.releases import FOURTH


class Tiered(Story):
    name = "tiered"

    def begin(self):
        self.client.create(["events"], 1, TIERED)
        self.fill()

    def go_on(self):
        store = self.site.home / "remote"
        # The fifth segment's upload may be unfinished, and the next broker then deletes its objects.
        uploaded = {one for one in objects(store) if int(one.name[:20]) < 4}
        assert len(uploaded) == 4
        self.check_values()
        self.fill()
        self.check_values()
        assert objects(store) > uploaded
        assert not problems(self.site.bootstrap)

    def fill(self):
        """Each record needs a segment of its own. Only the last two may stay on the broker's disk."""
        for _ in range(6):
            self.send([("events", None, f"{len(self.sent()):600}")])
        wait_offloaded(self.site.bootstrap, len(self.sent()) - 2)

    def check_values(self):
        found = [(one.offset(), one.value().decode()) for one in self.client.read("events")]
        assert found == list(enumerate(one.value for one in self.sent()))


def broker_of(site):
    if site.archive.is_since(FOURTH):
        return site.broker(QUICK, ["--remote-storage", str(site.home / "remote")])
    return site.broker()


def make(archive, home):
    site = Site(archive, home, archive.first)
    with broker_of(site):
        Topics(site).begin()
        Topics(site).interrupt()
        if archive.is_since(FOURTH):
            Tiered(site).begin()

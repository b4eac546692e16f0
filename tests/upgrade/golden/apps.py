"""The main part of an archive: a killed broker with many apps, their state folders, and a backup.

with unpacked_apps(Archive.named("f987fd9")) as site, site.broker():
    Shop(site).go_on()
"""

from contextlib import contextmanager

from tests.upgrade.golden.site import Site, chosen, for_each
from tests.upgrade.golden.stories.bank import Bank
from tests.upgrade.golden.stories.books import Books
from tests.upgrade.golden.stories.clicks import Clicks
from tests.upgrade.golden.stories.depot import Depot
from tests.upgrade.golden.stories.desk import Desk
from tests.upgrade.golden.stories.fair import Fair
from tests.upgrade.golden.stories.league import Cup, League
from tests.upgrade.golden.stories.linted import Linted
from tests.upgrade.golden.stories.market import Market
from tests.upgrade.golden.stories.members import Members
from tests.upgrade.golden.stories.mill import LateMill, Mill
from tests.upgrade.golden.stories.pages import Pages
from tests.upgrade.golden.stories.payments import Payments
from tests.upgrade.golden.stories.quotes import Quotes
from tests.upgrade.golden.stories.sale import Sale
from tests.upgrade.golden.stories.shop import KilledShop, Shop
from tests.upgrade.golden.stories.topics import Topics
from tests.upgrade.releases import THIRD, flowlog

STORIES = (
    *(Depot, Market, Books, Mill, LateMill, Fair, Shop, KilledShop, Quotes, Bank, League, Cup),
    *(Desk, Clicks, Sale, Members, Linted, Topics, Payments, Pages),
)
"""The longest come first. The last ones crash last, so that no timeout ends their transactions."""


def stories(site, kinds=STORIES):
    """Those that the site's archive has."""
    return chosen(
        [kind(site) for kind in kinds if site.archive.is_between(kind.oldest, kind.newest)]
    )


@contextmanager
def unpacked_apps(archive):
    """A `Site` of the tree. Its broker is not started yet."""
    with archive.unpacked("apps") as home:
        yield Site(archive, home)


def make(archive, home):
    site = Site(archive, home, archive.first)
    with site.broker():
        for_each(stories(site), "begin")
    site.release = archive.last
    with site.broker() as server:
        for_each(stories(site), "interrupt")
        if archive.is_since(THIRD):
            flowlog(site.release, "backup", "backups", "-b", site.bootstrap, cwd=home)
        site.check_records()
        for story in stories(site):
            story.crash()
        server.kill()

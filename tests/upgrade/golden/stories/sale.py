"""Views whose rows a release up to 0.4.0 has rounded in another way than DuckDB: `stored/sale.py`."""

import json

from tests.upgrade.golden.stories.books import Views
from tests.upgrade.releases import FIFTH, SIXTH


class Sale(Views):
    """A stored view retracts its rows as they were added. A new view rounds as DuckDB does."""

    name, oldest, newest = "sale", FIFTH, SIXTH

    def begin(self):
        self.client.create(["prices"])
        self.set_prices(58.83)
        with self.worker() as running:
            running.wait_until(lambda: self.rows(running, "halves"), [(29.42, 2)])
            running.wait_until(lambda: self.rows(running, "total"), [(58.84, 29.42)])
            running.stop()

    def prepare(self):
        self.env["SALE_ADDS_VIEW"] = "1"

    def resume(self, running):
        running.wait_until(lambda: self.rows(running, "added"), [(29.41, 2)])
        self.set_prices(2)
        self.check(running)

    def set_prices(self, price):
        self.send(("prices", item, json.dumps({"price": price})) for item in ("tea", "jam"))

    def expected_tables(self):
        return {"halves": [(1, 2)], "added": [(1, 2)], "total": [(2, 1)]}

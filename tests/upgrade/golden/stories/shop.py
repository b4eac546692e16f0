"""Keys of many types, windows, tables of topics, and dead letters: `stored/shop.py`."""

import json
import struct
from collections import Counter
from uuid import UUID

from tests.upgrade.golden.story import START_MS, Story, last_values, pairs
from tests.upgrade.releases import FIRST, SECOND, WAIT_S

BUYERS = range(6)
PER_BUYER = "str uuid date time datetime decimal newtype pair model rec".split()  # noqa: SIM905
WINDOWS = "closed", "closed-by"


class Shop(Story):
    """The first release spells some keys with quotes, and its upgraded apps must go on with that."""

    name, program = "shop", "shop.py"

    def __init__(self, site):
        super().__init__(site)
        self.has_joins = self.archive.is_since(SECOND)
        self.keeps_state = self.has_joins  # The stores of format 1 are restored.
        self.env = {"SHOP": self.name, "SHOP_JOINS": "1" * self.has_joins}
        self.inputs = [f"{self.name}-{name}" for name in ("sales", "spread", "users")]
        self.totals = [*PER_BUYER, *["state", "mean"] * self.has_joins]
        others = ["enum", "baskets", "users", "initials", "checked", *["named"] * self.has_joins]
        self.outputs = [f"{self.name}-out-{name}" for name in (*self.totals, *WINDOWS, *others)]

    def begin(self):
        self.client.create([self.inputs[0], *self.outputs])
        self.client.create(self.inputs[1:], 2)
        self.set_users(-2, {0: "Ada", 1: "Alan", 2: "Bob", 3: "Cy"})
        self.sell(0, 5, 12, 18, 25)
        (self.folder / "broken").touch()
        with self.worker() as running:
            self.check(running)
            self.set_users(26, {3: None})
            self.check(running)
            running.stop()

    def interrupt(self):
        with self.worker() as running:
            self.sell(27)
            self.check(running)
            running.stop()
        self.sell(6, 28)  # The window of the first is closed.

    def delete_users(self):
        """As retention does. After the first release, only the state folder has these rows then."""
        self.client.delete_records(self.inputs[2])

    def resume(self, running):
        self.check(running)
        (self.folder / "broken").unlink()
        self.flowlog("dlq", "replay", self.name, "--yes")
        self.set_users(30, {1: "Bea"})
        self.sell(31, 45, 100)
        self.check(running)
        total = sum(cents for _, buyer, cents in self.sales() if buyer == 2)
        assert running.get(f"tables/by-uuid/{UUID(int=2)}")["value"] == total
        assert running.get("tables/by-newtype/c2")["value"] == total
        users = last_values((one.key, one.value) for one in self.sent(self.inputs[2]))
        assert running.rows(self.inputs[2]) == users

    def sell(self, *seconds):
        self.send(
            (topic, str(buyer), json.dumps(sale), START_MS + 1000 * second)
            for second in seconds
            for buyer in BUYERS
            for sale in [{"buyer": buyer, "cents": 100 * buyer + second + 1}]
            for topic in self.inputs[:2]
        )

    def set_users(self, second, users):
        time_ms = START_MS + 1000 * second
        self.send((self.inputs[2], str(buyer), user, time_ms) for buyer, user in users.items())

    def sales(self):
        """The second, the buyer and the cents of each."""
        for one in self.sent(self.inputs[0]):
            yield (one.time_ms - START_MS) // 1000, *json.loads(one.value).values()

    def expected_outputs(self):
        totals, sizes, counts, windows, now = Counter(), Counter(), Counter(), Counter(), {}
        checked, is_broken = [], (self.folder / "broken").exists()
        for second, buyer, cents in self.sales():
            totals[buyer] += cents
            sizes[buyer % 2] += cents
            counts[buyer] += 1
            now[buyer] = max(second, now.get(buyer, 0))
            if second // 10 == now[buyer] // 10:
                windows[second // 10, buyer] += cents
            if not (is_broken and buyer == 5):
                checked.append(cents)
        users, named = {}, []
        for one in self.sent(*self.inputs[1:]):
            if one.topic == self.inputs[2]:
                users[one.key] = one.value
            else:
                named.append(f"{users.get(one.key)} {json.loads(one.value)['cents']}".encode())
        closed = [(at, total) for (at, buyer), total in windows.items() if at < now[buyer] // 10]
        return {
            **dict.fromkeys(self.totals, sorted(totals.values())),
            **dict.fromkeys(WINDOWS, sorted(closed)),
            "enum": sorted(sizes.values()),
            "baskets": sorted((totals[buyer], counts[buyer]) for buyer in totals),
            "users": len(self.sent(self.inputs[2])),
            "checked": sorted(checked),
            "named": sorted(named) if self.has_joins else [],
            "initials": Counter(x[0].encode() for x in users.values() if x not in (None, "Cy")),
        }

    def found_outputs(self, records):
        def rows(name):
            return pairs(records[f"{self.name}-out-{name}"])

        def last(name):
            return last_values(rows(name)).values()

        return {
            **{name: sorted(map(int, last(name))) for name in (*self.totals, "enum")},
            **{name: sorted((window(x), int(y)) for x, y in rows(name)) for name in WINDOWS},
            "baskets": sorted(tuple(json.loads(value).values()) for value in last("baskets")),
            "users": len(rows("users")),
            "checked": sorted(int(value) for _, value in rows("checked")),
            "named": sorted(value for _, value in rows("named")),
            "initials": +Counter({x: int(y) for x, y in last_values(rows("initials")).items()}),
        }


def window(key):
    return (struct.unpack(">q", key[-8:])[0] - START_MS) // 10_000


class KilledShop(Shop):
    """The first release has no transactions.

    Its killed workers leave rows in changelogs that no commit covers, and records that wait twice in
    repartition topics.
    """

    name, newest = "killed-shop", FIRST

    def interrupt(self):
        self.sell(26, 27)
        self.die_before_commit()
        self.set_users(27, {4: "Dan"})
        with self.worker(SHOP_FAULT="wait") as running:  # It writes those records again.
            self.wait_until_read(running, self.inputs)
            running.stop()
        self.sell(28, 29)

    def crash(self):
        self.die_before_commit()

    def found_outputs(self, records):
        """The release itself has written some results of a stream twice."""
        found = super().found_outputs(records)
        return found | {"checked": sorted(set(found["checked"]))}

    def expected_outputs(self):
        wanted = super().expected_outputs()
        return wanted | {"checked": sorted(set(wanted["checked"]))}

    def die_before_commit(self):
        with self.start_worker(SHOP_FAULT="crash") as running:
            assert running.process.wait(WAIT_S) == 9, running.log

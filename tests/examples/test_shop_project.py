"""`examples/shop_project` is installed, deployed and changed, as docs/guide/web-project.md says."""

import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from tests.docs.terminal import INSTALLATION
from tests.examples.shop_deployment import APP, Deployment, Project, output_of
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

MACHINES = "machine-1", "machine-2"
ORDERS = [f"order-{number}" for number in range(12)]
"""Keys in each of the four partitions."""


def rounded_down(cents):
    return cents // 100


def rounded_up(cents):
    return -(-cents // 100)


class Shopper:
    """A thread that buys without a pause, and compares each answer with its own bookkeeping.

    Attributes:
        rules: the rules for points that a worker may have.
        may_be_rebuilt: whether all payments may have been counted again, with the corrected rule.
    """

    def __init__(self, http, url):
        self.rules, self.may_be_rebuilt = [rounded_down], False
        self.payments, self.points, self._sales = defaultdict(list), Counter(), Counter()
        self._http, self._url = http, url
        self._order_count, self._is_done = 0, threading.Event()

    @contextmanager
    def shopping(self):
        with ThreadPoolExecutor(1) as pool:
            self._thread = pool.submit(self._shop)
            try:
                yield self
            finally:
                self._is_done.set()
            self._thread.result()

    def wait_for_orders(self):
        """Wait until each customer has begun and ended another order, or raise a wrong answer."""
        wanted = self._order_count + 4
        wait_until(lambda: self._order_count >= wanted or self._thread.done(), "more orders")
        if self._thread.done():
            self._thread.result()

    def corrected_points(self, name):
        return sum(map(rounded_up, self.payments[name]))

    def _shop(self):
        while not self._is_done.is_set():
            number = self._order_count
            name, product = ("ada", "bob", "eve")[number % 3], ("tea", "jam")[number % 2]
            self._buy(f"/orders/{number}", name, product, cents=150 + 100 * (number % 7))
            self._order_count += 1

    def _buy(self, path, name, product, cents):
        order = {"customer": name, "product": product, "cents": cents}
        placed, paid = (order | {"status": status} for status in ("placed", "paid"))
        assert self._post(f"{path}/place", order, key="place") == (200, placed)
        assert self._post(f"{path}/pay", {}, key="pay") == (200, paid)
        assert self._post(f"{path}/pay", {}, key="pay") == (200, paid)
        assert self._post(f"{path}/pay", {}, key="again") == (409, {"error": "the order is paid"})
        wait_until(partial(self._shows_order, path, placed, paid), f"{path} paid")
        wait_until(partial(self._shows_points, name, cents), f"the points of {path}")
        wait_until(partial(self._shows_sales, product, cents), f"the sale of {path}")

    def _post(self, path, body, key):
        response = self._http.post(self._url + path, json=body, headers={"Idempotency-Key": key})
        assert response.status_code < 500, (path, response.text)
        return response.status_code, response.json()

    def _get(self, path, *statuses):
        response = self._http.get(self._url + path)
        assert response.status_code in (200, *statuses), (path, response.text)
        return response.json() if response.status_code == 200 else None

    def _shows_order(self, path, placed, paid):
        shown = self._get(path)
        assert shown in (placed, paid)
        return shown == paid

    def _shows_points(self, name, cents):
        """A table may lack the last payment for a moment, but no answer may be anything else."""
        shown = self._get(f"/customers/{name}", 404) or {"orders": 0, "points": 0}
        right = {self.points[name]}
        if has_payment := shown["orders"] != len(self.payments[name]):
            self.payments[name].append(cents)
            right = {self.points[name] + rule(cents) for rule in self.rules}
        if self.may_be_rebuilt:
            right.add(self.corrected_points(name))
        assert shown["orders"] == len(self.payments[name])
        assert shown["points"] in right
        self.points[name] = shown["points"]
        return has_payment

    def _shows_sales(self, product, cents):
        shown = sum(hour["cents"] for hour in self._get(f"/products/{product}/sales")["hours"])
        before, self._sales[product] = self._sales[product], shown
        assert shown in (before, before + cents)
        return shown != before


def add_a_field(project):
    for ending in (
        "\n\n\n@dataclass(frozen=True)\nclass Pay:",
        "\n\n\n@dataclass(frozen=True)\nclass Paid:",
    ):
        project.edit("models.py", ending, f'\n    note: str = ""{ending}')
    project.edit("models.py", "cents: int = 0\n", 'cents: int = 0\n    note: str = ""\n')
    project.edit("orders.py", "command.cents)", "command.cents, command.note)")
    project.edit("orders.py", "event.cents)", "event.cents, event.note)")


def correct_a_method(project):
    project.edit("loyalty.py", "cents // self.cents_per_point", "-(-cents // self.cents_per_point)")


CANCEL_CLASSES = """@dataclass(frozen=True)
class Cancel:
    pass


@dataclass(frozen=True)
class Cancelled:
    pass


Command = Cancel | """
CANCEL_HANDLERS = """@orders.command
def cancel(order: Order, command: Cancel) -> Cancelled:
    return Cancelled()


@orders.event
def cancelled(order: Order, event: Cancelled) -> Order:
    return replace(order, status="cancelled")


@app.stream"""


def add_a_command(project):
    project.edit("models.py", "Command = ", CANCEL_CLASSES)
    project.edit("models.py", "Event = ", "Event = Cancelled | ")
    project.edit("orders.py", "import Command", "import Cancel, Cancelled, Command")
    project.edit("orders.py", "@app.stream", CANCEL_HANDLERS)
    project.edit("web/views.py", "import Command", "import Cancel, Command")
    route = 'path("orders/<order_id>/cancel", change_order, {"kind": Cancel}),'
    project.edit("web/views.py", "urlpatterns = [", f"urlpatterns = [\n    {route}")


def test_the_tests_of_the_project_pass(tmp_path):
    source = Project(tmp_path).source
    output_of(INSTALLATION / "bin/python", "-m", "pytest", "-W", "error", cwd=source)


def test_the_web_service_answers_rightly_through_four_changes(flowlog_broker, tmp_path):
    project = Project(tmp_path)
    with Deployment(tmp_path, flowlog_broker.bootstrap) as deployment:
        code = project.release()
        workers = deployment.start_workers(code, *MACHINES)
        server, url = deployment.start_web(code, "--workers", "2", "--preload")

        def replace_workers(code):
            for worker in workers:
                worker.stop()
            return deployment.start_workers(code, *MACHINES)

        def post(url, path, body):
            response = deployment.http.post(
                url + path, json=body, headers={"Idempotency-Key": path}
            )
            return response.raise_for_status().json()

        with Shopper(deployment.http, url).shopping() as shopper:
            shopper.wait_for_orders()
            assert deployment.stale_tables(code) == set()

            # A new field: all workers first, and then a web service that sends it.
            add_a_field(project)
            code = project.release()
            assert deployment.stale_tables(code) == {"orders"}, "an event handler has changed"
            workers = replace_workers(code)
            newer_server, newer_url = deployment.start_web(code)
            gift = {"customer": "kim", "product": "mug", "cents": 900, "note": "a gift"}
            for order in ORDERS:
                assert post(newer_url, f"/orders/{order}/place", gift)["note"] == "a gift"
            newer_server.stop()
            shopper.wait_for_orders()
            accept = deployment.flowlog(code, "app", "accept", "shop", "orders")
            assert accept.returncode == 0, accept.log

            # A corrected method changes no class, so the workers are replaced one at a time.
            correct_a_method(project)
            code = project.release()
            assert deployment.stale_tables(code) == {"customers"}
            shopper.rules = [rounded_down, rounded_up]
            for place, machine in enumerate(MACHINES):
                workers[place].stop()
                [workers[place]] = deployment.start_workers(code, machine)
            shopper.wait_for_orders()
            shopper.rules = [rounded_up]

            # A new command works for every key, and the first web service shows its effect.
            add_a_command(project)
            code = project.release()
            assert deployment.stale_tables(code) == {"customers"}, "as before"
            workers = replace_workers(code)
            newer_server, newer_url = deployment.start_web(code)
            for order in ORDERS:
                cancelled = post(newer_url, f"/orders/{order}/cancel", {})
                assert cancelled == gift | {"status": "cancelled"}
            newer_server.stop()
            shopper.wait_for_orders()
            assert deployment.http.get(f"{url}/orders/{ORDERS[0]}").json()["status"] == "cancelled"
            assert shopper.points["ada"] < shopper.corrected_points("ada")

            # The rebuild applies the corrected method to all payments.
            project.edit("app.py", "version=1", "version=2")
            code = project.release()
            _, newer_url = deployment.start_web(code)
            assert deployment.http.get(f"{newer_url}/customers/ada").status_code == 200
            shopper.may_be_rebuilt = True
            rebuild = deployment.start(code, "flowlog", "app", "rebuild", APP, "--yes")
            for worker in workers:
                rebuild.wait_until(lambda worker=worker: worker.poll() is not None, "the switch")
                assert "APP_REPLACED" in worker.log
            deployment.start_workers(code, *MACHINES)
            assert rebuild.wait() == 0, rebuild.log
            shopper.wait_for_orders()
            assert deployment.stale_tables(code) == set()

        for name, payments in shopper.payments.items():
            right = {"orders": len(payments), "points": shopper.corrected_points(name)}
            for service in url, newer_url:
                assert deployment.http.get(f"{service}/customers/{name}").json() == right
        assert deployment.http.get(f"{newer_url}/orders/{ORDERS[0]}").json() == cancelled
        assert server.log.count("Booting worker") == 2, "no process of the service has restarted"
        server.stop()
        assert "Traceback" not in server.log

"""What runs during the drill: brokers, a worker, a console, Prometheus and the load."""

import re
import shutil
import tomllib
from contextlib import closing

import yaml

from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from tests.docs.blocks import commands
from tests.drill.guide import GuideSection, for_node, says
from tests.drill.load import CountedLoad
from tests.drill.shell import OperatorShell
from tests.servers.prometheus import Prometheus

SHOP_PASSWORD = "the password of the shop"
WORKER_HTTP, CONSOLE_HTTP = "127.0.0.1:6066", "127.0.0.1:6060"
BROKER = re.compile(r"flowlog broker .*--profile node(\d+)")


def password_variable(password):
    return {says("operating/configuration", "FLOWLOG_CLIENT__SASL_PASSWORD"): password}


class DrillDeployment:
    """Everything ends when `stack` is closed."""

    def __init__(self, folder, release, stack):
        self.shell = stack.enter_context(closing(OperatorShell(folder, release)))
        self.load = CountedLoad()
        stack.callback(self.load.stop)
        self.voters = {1, 2, 3}
        self.reader = None
        """The user and password of a person who may only read the table."""
        self.broker_command = self.worker_command = ""
        self.prometheus = None
        self._stack = stack

    # Brokers

    def nodes(self, kind="(?:node|kafka)"):
        """The ids of the running brokers; flowlog's are of the kind "node"."""
        found = (re.fullmatch(rf"{kind}(\d+)", name) for name in self.shell.servers)
        return {int(one[1]) for one in found if one}

    def type(self, *lines):
        """Run commands in a row. Brokers start together, and the next command waits for them."""
        for line in lines:
            if found := BROKER.match(line):
                variable = says("reference/cli", "FLOWLOG_BROKER_HTTP")
                http = self._broker_http(found[1])
                self.shell.serve(f"node{found[1]}", line, **{variable: http})
            else:
                self._wait_for_brokers()
                self.shell.run(line)
        self._wait_for_brokers()

    def start_brokers(self, *nodes):
        """With the command of their first start."""
        self.type(*(for_node(self.broker_command, 1, node) for node in nodes))

    def stop(self, *names):
        codes = self.shell.stop(*names)
        assert not any(codes), f"{names} exited with {codes}"

    def lose_machines(self, *nodes):
        self.shell.kill(*(f"node{node}" for node in nodes))
        for node in nodes:
            shutil.rmtree(self.shell.folder / f"data/node{node}")

    def describe(self):
        login = self.login(*self.admin())
        with closing(ClusterAdmin(ClientSettings(login.pop("bootstrap.servers"), login))) as admin:
            return admin.describe()

    def _wait_for_brokers(self):
        for node in self.nodes("node"):
            self.shell.wait_for_line(f"node{node}", "^ready")

    def _broker_http(self, node):
        return self.shell.with_free_ports(f"kafka{node}.example:9644")

    # Clients

    def admin(self):
        return "admin", self.shell.read("secrets/admin.password")

    def login(self, user="shop", password=SHOP_PASSWORD):
        """The settings of a librdkafka client."""
        bootstrap = tomllib.loads(self.shell.read("flowlog.toml"))["client"]["bootstrap"]
        return {
            "bootstrap.servers": ",".join(bootstrap),
            "security.protocol": "sasl_ssl",
            "ssl.ca.location": str(self.shell.folder / "secrets/ca.pem"),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": password,
        }

    def start_clients(self):
        self.start_console()
        self.start_worker()
        self.load.start(self.login())

    def start_console(self):
        command = says("operating/logins", "flowlog console")
        self.shell.serve("console", f"{command} --http {CONSOLE_HTTP}")

    def start_worker(self):
        command = f"{self.worker_command} --http {WORKER_HTTP}"
        self.shell.serve("worker", command, **password_variable(SHOP_PASSWORD))
        self.shell.wait_for_line("worker", "worker started")

    def restart_console(self):
        self.shell.stop("console")
        self.start_console()

    def restart_worker(self):
        self.stop("worker")
        self.start_worker()

    # Prometheus

    def targets(self):
        """The addresses that Prometheus must scrape, by job."""
        return {
            "brokers": [self._broker_http(node) for node in sorted(self.nodes("node"))],
            "shop": [self.shell.with_free_ports(WORKER_HTTP)],
        }

    def start_prometheus(self):
        [command] = (one for one in commands("operating/watch") if "monitoring alerts" in one)
        self.shell.run(command)
        self.prometheus = Prometheus(self.shell.folder, self._prometheus_config(), self._stack)

    def reload_prometheus(self):
        self.prometheus.reload(self._prometheus_config())

    def _prometheus_config(self):
        """The guide's file with today's targets, and shorter intervals."""
        first = GuideSection("operating/watch", "Metrics, alerts and a dashboard").block("yaml")
        secured = GuideSection("operating/monitoring", "On a secured cluster").block("yaml")
        config = yaml.safe_load(first) | yaml.safe_load(secured)
        config["global"] = {"scrape_interval": "3s", "evaluation_interval": "3s"}
        for job in config["scrape_configs"]:
            job["static_configs"] = [{"targets": self.targets()[job["job_name"]]}]
        return config

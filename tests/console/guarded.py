"""A node from `flowlog init --secure` with its HTTP port, a worker of `guarded_shop`, and users.

`reader` may read `orders`, its dead letters and the table `spent`; `analyst` only the table `visits`.
"""

import os
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import httpx

from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.client.acls import AclAdmin
from flowlog.client.admin.users import UserAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.records import OutgoingRecord
from flowlog.client.resolving import resolve_settings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.config.file import load_config
from flowlog.streams.control.resources.app_acls import app_acls, table_acls
from tests.broker.gate.users import GUARDED, allow
from tests.broker.security.secured import Keys
from tests.console.world import write
from tests.process import Process
from tests.waiting import stretched, wait_until

SCRAM = "SCRAM-SHA-512"
METRICS_TOKEN = "only-for-metrics-0123456789"
FAILED = "card-4111"
"""The key and the value of the record that fails."""
SCHEMA = {"schema": '"string"'}


class GuardedShop:
    def __init__(self, folder, stack):
        self.folder, self._stack, self._processes = folder, stack, []
        self.keys = Keys(folder / "oidc")
        self.variables = {
            "FLOWLOG_HTTP_LOGINS": "cluster",
            "FLOWLOG_HTTP_METRICS_TOKEN": METRICS_TOKEN,
            "FLOWLOG_TIMEOUT": "60",
        }
        clients, nodes, node_http, worker_http = (f"127.0.0.1:{port}" for port in free_ports(4))
        self.node, self.worker = f"https://{node_http}", f"https://{worker_http}"
        assert self.run("init", "--secure", "--nodes", "127.0.0.1:9092").returncode == 0
        file = folder / "flowlog.toml"
        text = file.read_text().replace("127.0.0.1:9092", clients)
        file.write_text(text.replace("127.0.0.1:9192", nodes))
        self.token = (folder / "secrets/http.token").read_text().strip()
        trusted = ssl.create_default_context(cafile=folder / "secrets/ca.pem")
        once = httpx.Limits(max_keepalive_connections=0)
        self.http = stack.enter_context(
            httpx.Client(verify=trusted, trust_env=False, timeout=stretched(90), limits=once)
        )
        self._start_node(node_http)
        self._add_people()
        self._start_worker(worker_http)

    def _start_node(self, address):
        own = {name: text for name, text in GUARDED.items() if name != "super.users"}
        own |= {name: text for name, text in self.keys.broker().items() if "oauthbearer" in name}
        own["sasl.enabled.mechanisms"] = f"{SCRAM},OAUTHBEARER"
        flags = [f"-X{name}={text}" for name, text in own.items()]
        self._start("broker", "--profile", "node1", "--http", address, *flags)
        self._wait_for(f"{self.node}/subjects", "admin")
        self.cluster = Cluster(self.settings("admin"))
        self.acls = self._stack.enter_context(closing(AclAdmin(self.cluster.settings)))
        self.users = self._stack.enter_context(closing(UserAdmin(self.cluster.settings)))

    def _add_people(self):
        self.add_user("nobody")
        self.add_user("analyst", "visits")
        self.add_user("reader", "spent")
        read = "orders", "shop-dlq", "shop-dlq-replays"
        self.acls.add([allow("reader", Operation.READ, Resource.TOPIC, topic) for topic in read])

    def _start_worker(self, address):
        self.add_user("shop")
        topics = "orders", "notes", "payments"
        self.acls.add(app_acls("shop", principal="User:shop", host="*", topics=topics))
        create_topic(self.cluster, NewTopic("orders", 1))
        failed = OutgoingRecord(FAILED.encode(), FAILED.encode())
        write(self.cluster, "orders", failed, OutgoingRecord(b"ann", b"4200"))
        app = str(Path(__file__).with_name("guarded_shop.py"))
        self._start("worker", app, "--http", address, **self.login_variables("shop"))
        self._wait_for(f"{self.worker}/v1/tables/spent/ann", "token")
        self._wait_for(f"{self.worker}/readyz", None)
        wait_until(lambda: committed_entries(self.cluster, "shop"), what="the app's commit")

    def add_user(self, user, *tables):
        self.users.set_password(user, self.password(user), mechanism=SCRAM, iterations=4096)
        if tables:
            self.acls.add(table_acls("shop", tables, principal=f"User:{user}", inputs=["orders"]))

    def password(self, user):
        admin = (self.folder / "secrets/admin.password").read_text().strip()
        return admin if user == "admin" else f"{user}-pässword"

    def login_variables(self, user):
        prefix = "FLOWLOG_CLIENT__SASL_"
        return {f"{prefix}USERNAME": user, f"{prefix}PASSWORD": self.password(user)}

    def settings(self, user):
        variables = self.variables | self.login_variables(user)
        return resolve_settings(file=load_config(self.folder / "flowlog.toml", "", variables))

    def login(self, who):
        """httpx's arguments for a user, for "token" or "metrics", or for None."""
        if token := {"token": self.token, "metrics": METRICS_TOKEN}.get(who):
            return {"headers": {"authorization": f"Bearer {token}"}}
        return {"auth": (who, self.password(who))} if who else {}

    def ask(self, who, url, method="GET", **options):
        return self.http.request(method, url, **self.login(who), **options)

    def run(self, *arguments, **variables):
        command = self._command(arguments, variables)
        return subprocess.run(**command, capture_output=True, text=True, check=False)

    def log(self):
        return (self.folder / "log").read_text()

    def _command(self, arguments, variables):
        command = [sys.executable, "-m", "flowlog", *arguments]
        return {"args": command, "cwd": self.folder, "env": os.environ | self.variables | variables}

    def _start(self, *arguments, **variables):
        options = self._command(arguments, variables)
        with (self.folder / "log").open("a") as log:
            process = Process(options.pop("args"), **options, stdout=log, stderr=log)
        self._processes.append(process)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def _wait_for(self, url, who):
        def answers():
            assert all(one.poll() is None for one in self._processes), self.log()
            with suppress(httpx.TransportError):
                return self.ask(who, url).is_success

        wait_until(answers, what=url, deadline_s=120)


@contextmanager
def guarded_shop(folder):
    with ExitStack() as stack:
        yield GuardedShop(folder, stack)

"""A real Prometheus server."""

import json
import signal

import httpx

from flowlog.base.ports import free_port
from tests.e2e.scraping import get
from tests.process import Process
from tests.suite.second_try import first_start
from tests.waiting import wait_until

OF_THE_MACHINE = {"FlowlogDiskFilling", "FlowlogSlowDisk", "FlowlogBrokerOverloaded"}


class Prometheus:
    """Runs in `folder` until `stack` is closed."""

    def __init__(self, folder, config, stack):
        self._config_file = folder / "prometheus.yml"
        self._config_file.write_text(json.dumps(config))
        self._address = f"127.0.0.1:{free_port()}"
        self._process = process = Process(
            [
                "prometheus",
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=tsdb",
                f"--web.listen-address={self._address}",
                "--log.level=warn",
            ],
            cwd=folder,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        with first_start("Prometheus"):
            wait_until(self._is_ready, what="Prometheus", deadline_s=60)

    def reload(self, config):
        fresh = self._config_file.with_suffix(".new")
        fresh.write_text(json.dumps(config))
        fresh.replace(self._config_file)
        self._process.send_signal(signal.SIGHUP)

    def query(self, expression):
        answer = get(f"http://{self._address}/api/v1/query", query=expression).json()
        assert answer["status"] == "success", (expression, answer)
        return answer["data"]["result"]

    def wait_for(self, expression):
        wait_until(lambda: bool(self.query(expression)), what=expression, deadline_s=90)

    def wait_for_alerts(self, *names):
        """Exactly these, apart from those that depend on the machine."""

        def firing():
            alerts = self.query('ALERTS{alertstate="firing"}')
            return {alert["metric"]["alertname"] for alert in alerts} - OF_THE_MACHINE

        wait_until(lambda: firing() == set(names), what=f"the alerts {names}", deadline_s=90)

    def _is_ready(self):
        try:
            return get(f"http://{self._address}/-/ready").is_success
        except httpx.TransportError:
            return False

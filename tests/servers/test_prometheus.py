"""A real Prometheus scrapes a broker and a worker, with the rules that flowlog prints."""

import json
import re
import subprocess
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

from flowlog.cli.diagnose.monitoring.alerts import rules_file
from flowlog.cli.diagnose.monitoring.dashboard import dashboard
from flowlog.cli.main import main
from flowlog.client.topics import NewTopic, create_topic
from flowlog.security.expiry_metrics import EXPIRY, RENEWAL
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.scraping import cluster_of, get, url_of
from tests.e2e.worker_process import WorkerProcess
from tests.servers.prometheus import Prometheus

pytestmark = pytest.mark.servers

APP = """
import flowlog as fl

app = fl.App("shop")


@app.table(app.topic("orders", value=int))
def totals(total: int, order: int) -> int:
    return total + order
"""


def impatient_prometheus(folder, targets, stack, *, more_jobs=()):
    """Scrapes every second. Its alerts fire without delay, and a lag of 3 s is too much."""
    rules = re.sub(r"for: \w+", "for: 0m", rules_file()).replace("> 300", "> 3")
    (folder / "rules.yml").write_text(rules)
    jobs = [{"job_name": job, "static_configs": [{"targets": [at]}]} for job, at in targets.items()]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [*jobs, *more_jobs],
    }
    return Prometheus(folder, config, stack)


def promtool(*arguments, text):
    done = subprocess.run(["promtool", *arguments], input=text, text=True, capture_output=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_promtool_accepts_the_rules(tmp_path):
    (tmp_path / "rules.yml").write_text(rules_file())
    promtool("check", "rules", str(tmp_path / "rules.yml"), text="")


def test_a_lag_that_stays_unknown_raises_an_alert(tmp_path):
    """`FlowlogGroupLagging` has no series to look at then. A leader change is no reason."""
    series = [
        {"series": f'flowlog_group_lag_unknown{{instance="{name}"}}', "values": values}
        for name, values in {"stays": "2x20", "passes": "0x17 2x2", "known": "0x20"}.items()
    ]
    firing = {
        "expr": 'count by (instance) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": '{instance="stays"}', "value": 1}],
    }
    check_rules(tmp_path, series, firing)


def test_a_connector_that_keeps_failing_or_holds_a_long_log_raises_an_alert(tmp_path):
    series = [
        {"series": f'flowlog_stream_connector_{metric}{{connector="{name}"}}', "values": values}
        for metric, name, values in [
            ("failing_seconds", "fails", "0+60x20"),
            ("failing_seconds", "stumbles", "0x17 5x2"),
            ("held_bytes", "holds", "2000000000x20"),
            ("held_bytes", "follows", "1000x20"),
        ]
    ]
    firing = {
        "expr": 'count by (connector) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": f'{{connector="{x}"}}', "value": 1} for x in ("fails", "holds")],
    }
    check_rules(tmp_path, series, firing)


def test_a_sink_without_progress_raises_an_alert(tmp_path):
    values = {"hangs": "0x15 30+60x4", "idle": "0x20", "slow": "40x20", "recovered": "0+60x18 0x1"}
    series = [
        {"series": f'flowlog_stream_connector_stalled_seconds{{connector="{name}"}}', "values": one}
        for name, one in values.items()
    ]
    check_rules(tmp_path, series, firing_by("connector", {"hangs": "SinkStalled"}, at="20m"))


def test_a_loss_raises_an_alert_for_an_hour_even_if_it_came_before_the_first_scrape(tmp_path):
    values = {"first": "_x80 1x10", "later": "0x80 1x10", "old": "1x90", "none": "0x90"}
    series = [
        {"series": f'flowlog_stream_losses_total{{app="{app}"}}', "values": one}
        for app, one in values.items()
    ]
    firing = {
        "expr": 'count by (app) (ALERTS{alertstate="firing"})',
        "eval_time": "90m",
        "exp_samples": [{"labels": f'{{app="{x}"}}', "value": 1} for x in ("first", "later")],
    }
    check_rules(tmp_path, series, firing)


def test_a_count_raises_its_alert_even_if_no_scrape_saw_it_grow(tmp_path):
    """The time is 90 minutes. Each case has the counter, and one that shows a restart."""
    counters = {
        "DeadLetters": 'stream_records_total{outcome="dead_letters", ',
        "ConnectorBadRows": 'stream_connector_records_total{outcome="skipped", ',
        "DataLoss": "stream_losses_total{",
        "UncleanElection": 'elections_total{clean="false", ',
        "BrokerTaskFailing": "task_failures_total{",
        "HoldReleased": 'holds_released_total{group="shop", topic="orders", ',
    }
    firing = {
        "first": ("_x85 1x5", "_x85 1+1x5"),
        "first-and-gone": ("_x85 1 stale", "_x85 1 stale"),
        "later": ("0x85 1x4", "0+1x90"),
        "restarted": ("1x90", "0+1x85 1+1x4"),
        "long-away": ("1x9 stale _x75 1x4", "0+1x9 stale _x75 1+1x4"),
    }
    quiet = {
        "old": ("1x90", "0+1x90"),
        "none": ("_x85 0x5", "_x85 0+1x5"),
        "none-after-restart": ("1x85 0x4", "0+1x85 1+1x4"),
        "missed-scrapes": ("1x29 stale 1x43 stale 1x14", "0+1x90"),
    }
    series = [
        {"series": f'flowlog_{start}app="{case}", instance="{case}"}}', "values": values}
        for case, (counts, work) in (firing | quiet).items()
        for start, values in [
            *((start, counts) for start in counters.values()),
            ("stream_commits_total{", work),
            ("broker_cpu_seconds_total{", work),
        ]
    ]
    expected = {
        "expr": 'count by (alertname, app) (ALERTS{alertstate="firing"})',
        "eval_time": "90m",
        "exp_samples": [
            {"labels": f'{{alertname="Flowlog{name}", app="{case}"}}', "value": 1}
            for name in counters
            for case in firing
        ],
    }
    check_rules(tmp_path, series, expected, every="5m")


def test_backups_that_have_stopped_or_never_ran_raise_an_alert(tmp_path):
    """The time is 27 hours, or 1,620 minutes."""
    series = [
        {
            "series": f'flowlog_last_backup_timestamp_seconds{{job="{job}", instance="{number}"}}',
            "values": values,
        }
        for number, (job, values) in enumerate(
            [
                ("daily", "60x1440 86460x180"),
                ("daily", "60x1620"),  # This broker is cut off.
                ("stopped", "60x1620"),
                ("restarting", "60x1616 stale"),
                ("resumed", "60x1615 96000x5"),
                ("never", "0x1620"),
                ("new", "_x1000 0x620"),
            ]
        )
    ]
    alerts = {"stopped": "BackupOld", "restarting": "BackupOld", "never": "NoBackup"}
    check_rules(tmp_path, series, firing_by("job", alerts, at="27h"), every="5m")


def test_a_certificate_that_is_due_or_has_expired_raises_an_alert(tmp_path):
    """The time is 1,200 seconds. Prometheus cannot scrape a port whose certificate has expired."""
    series = [
        {"series": f'{metric}{{instance="{name}"}}', "values": values}
        for name, columns in {
            "fresh": ("2000x20", "3000x20", "1x20"),
            "due": ("100x20", "3000x20", "1x20"),
            "renewed": ("100x15 2000x5", "600x15 3000x5", "1x20"),
            "replaced": ("100x9 stale", "600x9 stale", "1x20"),
            "expired": ("100x20", "600x20", "1x20"),
            "unreachable": ("100x9 stale", "600x9 stale", "1x9 0x11"),
        }.items()
        for metric, values in zip((RENEWAL, EXPIRY, "up"), columns, strict=True)
    ]
    alerts = {
        "due": "CertificateExpiring",
        "expired": "CertificateExpired",
        "unreachable": "CertificateExpired",
    }
    check_rules(tmp_path, series, firing_by("instance", alerts, at="20m"))


def test_uploads_that_lag_and_a_store_that_keeps_failing_raise_an_alert(tmp_path):
    series = {
        'upload_lag_seconds{job="stuck"}': "0+60x25",
        'upload_lag_seconds{job="busy"}': "120x25",
        'upload_lag_seconds{job="caught-up"}': "0+60x23 0x2",
        'failing{job="down"}': "1x25",
        'failing{job="stumbles"}': "0x22 1x3",
        'errors_total{job="damaged", operation="read"}': "0+5x25",
        'errors_total{job="once", operation="read"}': "0x19 1x6",
        'errors_total{job="elections", operation="write"}': "0+1x25",
        'set_aside_bytes{job="diverged"}': "9x25",
    }
    alerts = {
        "stuck": "UploadsLagging",
        "down": "RemoteStorageFailing",
        "damaged": "RemoteStorageFailing",
        "diverged": "RemoteRecordsSetAside",
    }
    rows = [{"series": f"flowlog_remote_{k}", "values": v} for k, v in series.items()]
    check_rules(tmp_path, rows, firing_by("job", alerts, at="25m"))


def firing_by(label, alerts, *, at):
    return {
        "expr": f'count by (alertname, {label}) (ALERTS{{alertstate="firing"}})',
        "eval_time": at,
        "exp_samples": [
            {"labels": f'{{alertname="Flowlog{name}", {label}="{value}"}}', "value": 1}
            for value, name in alerts.items()
        ],
    }


def check_rules(tmp_path, series, firing, *, every="1m"):
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    (tmp_path / "rules.yml").write_text(rules_file())
    tests = {"rule_files": ["rules.yml"], "evaluation_interval": every, "tests": [test]}
    (tmp_path / "test.yml").write_text(json.dumps(tests))
    promtool("test", "rules", str(tmp_path / "test.yml"), text="")


def test_a_version_that_is_not_live_raises_no_alert_and_hides_none(tmp_path):
    """`shop.v2` has replaced `shop`. The live `till` has died, and a worker of its held version runs."""
    stopped = "1x3 stale"
    series = {
        'flowlog_stream_ready{app="shop", instance="old"}': stopped,
        'up{instance="old"}': "1x3 0x17",
        'flowlog_stream_ready{app="shop.v2", instance="new"}': "1x20",
        'flowlog_stream_inactive_version{app="shop.v2", group="shop", state="kept"}': "1x20",
        'flowlog_group_deleted_unread_records{group="shop"}': "5x20",
        'flowlog_stream_ready{app="till"}': stopped,
        'flowlog_stream_ready{app="till.v2"}': "0x20",
        'flowlog_stream_inactive_version{app="till.v2", group="till.v2", state="held"}': "1x20",
        'flowlog_stream_ready{app="shop.v3", instance="aborted"}': stopped,
    }
    for group in "shop", "till", "till.v2":
        series[f'flowlog_group_lag_seconds{{group="{group}"}}'] = "900x20"
    firing = {
        "expr": 'count by (alertname, app, group) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [
            {"labels": '{alertname="FlowlogAppStopped", app="till"}', "value": 1},
            {"labels": '{alertname="FlowlogGroupLagging", group="till"}', "value": 1},
        ],
    }
    check_rules(tmp_path, [{"series": k, "values": v} for k, v in series.items()], firing)


def test_alerts_fire_for_a_stopped_worker_and_a_dead_broker(tmp_path):
    (tmp_path / "shop.py").write_text(APP)
    with ExitStack() as stack:
        properties = {
            "group.initial.rebalance.delay.ms": "0",
            "remote.log.storage.url": str(tmp_path / "remote"),
        }
        broker = BrokerProcess(tmp_path / "data", properties, arguments=["--http", "127.0.0.1:0"])
        stack.enter_context(broker)
        create_topic(
            cluster_of(broker),
            NewTopic("orders", 2, 1, {"remote.storage.enable": "true", "retention.ms": "-1"}),
        )
        worker = WorkerProcess(str(tmp_path / "shop.py"), broker.bootstrap, tmp_path, "worker", {})
        worker.start()
        process = worker.running()
        stack.callback(process.wait)
        stack.callback(process.kill)
        targets = {"brokers": url_of(broker).removeprefix("http://"), "shop": worker.http}
        prometheus = impatient_prometheus(tmp_path, targets, stack)
        producer = Producer({"bootstrap.servers": broker.bootstrap})

        def send(count):
            for number in range(count):
                producer.produce("orders", b"1", key=f"key-{number}", timestamp=1_000_000_000_000)
            assert producer.flush(60) == 0

        send(20)
        prometheus.wait_for('flowlog_records_in_total{topic="orders"} == 20')
        prometheus.wait_for(
            'flowlog_stream_records_total{step="totals", outcome="processed"} == 20'
        )
        prometheus.wait_for('flowlog_group_lag_seconds{group="shop", topic="orders"} == 0')
        prometheus.wait_for('flowlog_stream_lag_seconds{app="shop", topic="orders"} == 0')
        assert main(["backup", str(tmp_path / "backups"), "-b", broker.bootstrap]) == 0
        for target in targets.values():
            promtool("check", "metrics", text=get(f"http://{target}/metrics").text)
        for panel in dashboard()["panels"]:
            for target in panel.get("targets", ()):
                expression = target["expr"].replace("$job", ".*")
                prometheus.wait_for(expression.replace("$__rate_interval", "1m"))
        prometheus.wait_for_alerts()

        worker.stop()
        send(5)
        prometheus.wait_for_alerts("FlowlogWorkerDown", "FlowlogAppStopped", "FlowlogGroupLagging")
        broker.kill()
        prometheus.wait_for_alerts("FlowlogWorkerDown", "FlowlogAppStopped", "FlowlogBrokerDown")


def test_time_that_is_held_far_behind_raises_an_alert(tmp_path):
    series = [
        {"series": f'flowlog_stream_time_held_seconds{{app="{app}"}}', "values": "0+60x30"}
        for app in ("far", "near", "unknown")
    ]
    series += [
        {"series": f'flowlog_stream_time_behind_seconds{{app="{app}"}}', "values": f"{seconds}x30"}
        for app, seconds in (("far", 3_600), ("near", 5))
    ]
    firing = {
        "expr": 'count by (app) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{app="{app}"}}', "value": 1} for app in ("far", "unknown")],
    }
    check_rules(tmp_path, series, firing)


def test_records_that_wait_for_calls_raise_the_alert_on_lag(tmp_path):
    series = {
        'flowlog_group_lag_seconds{group="chats", topic="in"}': "0x20",
        'flowlog_stream_lag_seconds{app="chats", topic="in"}': "400x20",
        'flowlog_stream_lag_seconds{app="shop", topic="in"}': "0x20",
    }
    firing = {
        "expr": 'count by (group) (ALERTS{alertname="FlowlogGroupLagging", alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": '{group="chats"}', "value": 1}],
    }
    rows = [{"series": name, "values": values} for name, values in series.items()]
    check_rules(tmp_path, rows, firing)

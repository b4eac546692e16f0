"""The dashboard and the alert rules name only what exists."""

import json
import re

import click

from flowlog.broker.metrics.catalogue import METRICS
from flowlog.cli.diagnose.monitoring.alerts import ALERTS
from flowlog.cli.main import cli
from tools.docs.metrics_page import worker_metrics


def test_each_metric_and_label_exists(run):
    labels = {}
    for metric in (*METRICS, *worker_metrics()):
        suffix = "_bucket" if metric.kind == "histogram" else ""
        labels[metric.name + suffix] = {"job", "instance", "le", *metric.labels}
    panels = json.loads(run("monitoring", "dashboard")[1])["panels"]
    texts = [f"{t['expr']} {t['legendFormat']}" for p in panels for t in p.get("targets", ())]
    texts += run("monitoring", "alerts")[1].split("- alert: ")[1:]
    assert len(texts) > len(ALERTS) + 20
    for text in texts:
        names = re.findall(r"flowlog_\w+", text)
        assert names, text
        assert set(names) <= labels.keys(), text
        used = re.findall(r"(\w+)(?:=~|!~|!=|=)\\?\"", text) + re.findall(r"\$labels\.(\w+)", text)
        for listed in re.findall(r"(?:by|on) \(([^)]*)\)", text) + re.findall(r"{{(\w+)}}", text):
            used += listed.split(", ")
        made_by_label_replace = re.findall(r'(\w+)\\", \\"\$1', text)
        assert set(used) <= {*labels[names[0]], *made_by_label_replace}, text


def test_each_remedy_names_commands_that_exist():
    for alert in ALERTS:
        for words in re.findall(r"`flowlog ([a-z -]+)", alert.remedy):
            command = cli
            for word in words.split():
                command = command.get_command(click.Context(command), word)
                assert command is not None, words


def test_the_alert_on_a_hanging_transaction_advises_no_abort():
    [remedy] = [alert.remedy for alert in ALERTS if alert.name == "FlowlogHangingTransaction"]
    assert re.findall(r"flowlog txn ([a-z-]+)", remedy) == ["find-hanging"]

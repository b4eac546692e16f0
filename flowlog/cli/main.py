"""The `flowlog` command: its table of commands, and the one place where errors become exit codes."""

from __future__ import annotations

import sys
from typing import Final

import click

import flowlog
from flowlog.base.logs import set_app_argument, set_data_option
from flowlog.errors import FlowlogError

from .common import options
from .common.commands import Group
from .common.exits import ExitCode, close_standard_output, exit_code, first_cause, report

SECTIONS: Final = {
    "Get started": {
        "demo": (
            "flowlog.cli.getting_started.demo",
            "Watch a month of real flights being counted by a Python function.",
        ),
        "dev": (
            "flowlog.cli.getting_started.dev",
            "Run a broker, a schema registry, and a worker for APP (module:attr or file.py), until Ctrl-C.",
        ),
        "init": (
            "flowlog.cli.getting_started.init",
            "Write a flowlog.toml; with --secure, all that a secured cluster needs.",
        ),
    },
    "Run": {
        "run": (
            "flowlog.cli.run.run",
            "Run APP (module:attr or file.py[:attr]) to the end of its input, and print a summary.",
        ),
        "broker": ("flowlog.cli.run.broker", "Run a broker until SIGTERM or Ctrl-C."),
        "worker": (
            "flowlog.cli.run.worker",
            "Run APP (module:attr or file.py[:attr]) until SIGTERM or Ctrl-C.",
        ),
        "console": (
            "flowlog.cli.run.console",
            "Serve the web console for a cluster until SIGTERM or Ctrl-C.",
        ),
    },
    "Work with apps": {
        "app": ("flowlog.cli.apps.app", "Inspect, reset or rebuild an app."),
        "state": ("flowlog.cli.apps.state", "Query an app's tables."),
        "topology": (
            "flowlog.cli.apps.topology",
            "Show an app's graph without connecting anywhere.",
        ),
        "dlq": ("flowlog.cli.apps.dlq", "List, replay or drop an app's dead letters."),
        "source": ("flowlog.cli.apps.source", "Resync or remove an app's source."),
        "sink": ("flowlog.cli.apps.sink", "Resync or remove an app's sink."),
    },
    "Read and write data": {
        "produce": (
            "flowlog.cli.data.produce",
            "Write lines of FILE or standard input to TOPIC as records.",
        ),
        "consume": (
            "flowlog.cli.data.consume",
            "Print records as they arrive, starting at the end by default.",
        ),
        "sql": ("flowlog.cli.data.sql.command", "Query topics and the tables of apps with SQL."),
        "export": (
            "flowlog.cli.data.export",
            "Write a topic or a table to a CSV, JSON Lines or Parquet file.",
        ),
        "infer": (
            "flowlog.cli.data.infer",
            "Print the Python class for the rows of files, or for the values of a topic.",
        ),
    },
    "Manage a cluster": {
        "topics": (
            "flowlog.cli.cluster.topics",
            "List, describe, create, change and delete topics.",
        ),
        "groups": (
            "flowlog.cli.cluster.groups",
            "Inspect consumer and share groups and their lag, and reset offsets.",
        ),
        "txn": ("flowlog.cli.cluster.txn", "Inspect transactions; find and end hanging ones."),
        "cluster": (
            "flowlog.cli.cluster.cluster",
            "Inspect brokers, and move leaders and partitions between them.",
        ),
        "backup": (
            "flowlog.cli.cluster.backup",
            "Back up a running cluster to TARGET, a folder or S3.",
        ),
        "backups": (
            "flowlog.cli.cluster.backups",
            "List, verify and prune the backups in a folder or on S3.",
        ),
        "restore": (
            "flowlog.cli.cluster.restore",
            "Make the data directory of a first broker from a backup.",
        ),
    },
    "Control access": {
        "users": (
            "flowlog.cli.access.users",
            "List, add and remove SCRAM users, and change their passwords.",
        ),
        "acl": (
            "flowlog.cli.access.acl",
            "List, add, remove and check ACLs, also for apps and tables.",
        ),
        "quotas": ("flowlog.cli.access.quotas", "List, set and remove the rate limits of clients."),
    },
    "Diagnose and measure": {
        "doctor": (
            "flowlog.cli.diagnose.doctor.command",
            "Check the installation, the connection, the cluster and APP, and say what to do.",
        ),
        "errors": ("flowlog.cli.diagnose.errors", "Explain an error code, or list all codes."),
        "log": (
            "flowlog.cli.diagnose.log.command",
            "Inspect and verify log files without a broker.",
        ),
        "monitoring": (
            "flowlog.cli.diagnose.monitoring.command",
            "Print alert rules for Prometheus, or a dashboard for Grafana.",
        ),
        "bench": (
            "flowlog.cli.diagnose.bench.command",
            "Measure a cluster's throughput and latency.",
        ),
    },
}
"""Under each heading of the help: the commands, each with its module and its line of help."""
COMMANDS: Final = {name: entry for section in SECTIONS.values() for name, entry in section.items()}


@click.group(
    cls=Group,
    lazy=COMMANDS,
    sections=SECTIONS,
    epilog="Works with any Kafka broker, not only flowlog's.",
)
@click.version_option(flowlog.__version__, prog_name="flowlog", message="%(prog)s %(version)s")
def cli() -> None:
    """Stream processing in Python with a built-in broker that speaks the Kafka protocol."""


def main(arguments: list[str] | None = None) -> int:
    """Run one command; return its exit code."""
    chosen = options.Options()
    set_app_argument("")
    try:
        result = cli.main(arguments, prog_name="flowlog", standalone_mode=False, obj=chosen)
        sys.stdout.flush()
        return result if isinstance(result, int) else ExitCode.OK
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), file=sys.stderr)
        return ExitCode.USAGE
    except click.ClickException as error:
        report(_usage_error(error))
        return ExitCode.USAGE
    except KeyboardInterrupt, click.Abort:
        return ExitCode.INTERRUPTED
    except BrokenPipeError:
        close_standard_output()
        return ExitCode.BROKEN_PIPE
    except Exception as raised:
        cause = first_cause(raised)
        if isinstance(cause, FlowlogError):
            cause.try_command = chosen.completed(cause.try_command)
        report(cause, with_traceback=chosen.verbosity >= 2)
        return exit_code(cause)
    finally:
        set_data_option("")


def _usage_error(error: click.ClickException) -> FlowlogError:
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "flowlog"
    return FlowlogError(
        error.format_message().rstrip("."), code="USAGE", try_command=f"{path} --help"
    )


if __name__ == "__main__":
    sys.exit(main())

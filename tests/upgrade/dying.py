"""`python dying.py FILE ARGUMENTS...`: a `flowlog` command that is killed inside a migration.

It dies right after each change that the file does not list yet, and adds that change. So if it is started
again and again, each change gets one kill. It exits with 0 once it has come through.
"""

import os
import signal
import sys
from functools import wraps
from pathlib import Path

KILLS = Path(sys.argv.pop(1))


def die_once(change):
    if change not in KILLS.read_text().splitlines():
        with KILLS.open("a") as file:
            print(change, file=file)
        os.kill(os.getpid(), signal.SIGKILL)


def die_after(owner, name, describe=lambda *_, **__: ""):
    function = getattr(owner, name)

    @wraps(function)
    def dying(*arguments, **options):
        result = function(*arguments, **options)
        die_once(f"{name} {describe(*arguments, **options)}".strip())
        return result

    setattr(owner, name, dying)


def exit_after(owner, name):
    function = getattr(owner, name)

    def last(*arguments, **options):
        function(*arguments, **options)
        os._exit(0)

    setattr(owner, name, last)


def prepare_broker():
    from flowlog.broker.controller import metadata_log

    die_after(metadata_log.PartitionMetadataLog, "keep_cluster_id")
    die_after(metadata_log.PartitionMetadataLog, "_write_first_snapshot")
    exit_after(metadata_log, "migrate_log")


def prepare_worker():
    from flowlog.streams.control.startup import starting
    from flowlog.streams.transports.direct.transport import DirectAdmin
    from flowlog.streams.transports.kafka.upgrade_transaction import Transaction

    def kind_of_commits(_admin, _group, _offsets, metadata):
        return "of today" if '"af"' in min(metadata.values()) else "of a step"

    die_after(DirectAdmin, "append", lambda _, topic, rows: f"{topic} {rows[0][1][:12]}")
    die_after(DirectAdmin, "create_topic", lambda _, topic, **__: topic.name)
    die_after(DirectAdmin, "set_offsets", kind_of_commits)
    die_after(Transaction, "write")
    die_after(Transaction, "commit")
    exit_after(starting, "migrate")


if __name__ == "__main__":
    from flowlog.cli.main import main

    prepare_broker() if sys.argv[1] == "broker" else prepare_worker()
    sys.exit(main())

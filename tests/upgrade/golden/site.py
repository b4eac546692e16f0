"""A broker's folder and the folders of its apps, with the release that runs them."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from operator import methodcaller

from flowlog.base.ports import free_ports
from tests.upgrade.golden.client import PlainClient
from tests.upgrade.golden.traces import check_no_trace
from tests.upgrade.releases import QUICK, THIRD, TREE, broker, flowlog

NEVER = str(2**31 - 1)
NOTHING_EXPIRES = {
    "log.retention.ms": "-1",
    "log.cleaner.enable": "false",
    "offsets.retention.minutes": NEVER,
    "transaction.remove.expired.transaction.cleanup.interval.ms": NEVER,
}
"""With these settings, the tree's broker keeps the data whatever its age."""
APPS_AT_ONCE = 4


class Site:
    """One part of an archive in its folder `home`, which has the broker's folder `data`.

    release: the one that new brokers, workers and commands have.
    env: the variables of all its workers and commands.
    login_options: what workers and commands need to connect, apart from `bootstrap`.
    """

    def __init__(self, archive, home, release=TREE):
        self.archive, self.home, self.release = archive, home, release
        self.env = {}
        self.bootstrap = self.client = None
        self.login_options = ()

    @property
    def broker_properties(self):
        return QUICK | (NOTHING_EXPIRES if self.release == TREE else {})

    @contextmanager
    def broker(self, properties=None, arguments=()):
        """Run the broker and its schema registry. The block gets its `BrokerProcess`."""
        if self.archive.is_since(THIRD):
            http = f"127.0.0.1:{free_ports(1)[0]}"
            arguments = *arguments, "--http", http
            self.env["FLOWLOG_REGISTRY"] = f"http://{http}"
        properties = self.broker_properties | (properties or {})
        with broker(self.release, self.home / "data", properties, arguments=arguments) as server:
            self.bootstrap = server.bootstrap
            self.client = PlainClient({"bootstrap.servers": server.bootstrap})
            try:
                yield server
            finally:
                self.client = None

    def check_records(self):
        """For making an archive. A search of its files would miss what a compressed batch has."""
        names = (name for name in self.client.partition_counts() if not name.startswith("__"))
        for record in self.client.read(*names, **{"isolation.level": "read_uncommitted"}):
            headers = (value or b"" for _, value in record.headers() or ())
            data = b" ".join([record.key() or b"", record.value() or b"", *headers])
            check_no_trace(data, record.topic())

    def delete_state_folders(self):
        for folder in self.home.glob("*/state"):
            shutil.rmtree(folder)

    def restore_backup(self):
        """Replace the broker's folder with one that is restored from the backup."""
        shutil.rmtree(self.home / "data")
        flowlog(TREE, "restore", "backups", "--data-dir", "data", cwd=self.home)


def chosen(stories):
    """Those that FLOWLOG_TEST_APPS names, with commas; by default all."""
    names = os.environ.get("FLOWLOG_TEST_APPS")
    return [story for story in stories if not names or story.name in names.split(",")]


def for_each(stories, action):
    """Call a function with each story, or its method of this name, several at a time. One that fails does not stop the others."""
    call_with = methodcaller(action) if isinstance(action, str) else action
    with ThreadPoolExecutor(APPS_AT_ONCE) as threads:
        calls = {story.name: threads.submit(call_with, story) for story in stories}
    errors = {name: error for name, call in calls.items() if (error := call.exception())}
    for name, error in errors.items():
        error.add_note(f"To repeat only this app, set FLOWLOG_TEST_APPS={name}")
    if errors:
        raise BaseExceptionGroup(f"failed: {', '.join(errors)}", list(errors.values()))

"""Servers that cost too much to start for each test file, such as Apache Kafka.

Such a server belongs to a keeper: a process that outlives the files, and serves one at a time.
"""

import os
from contextlib import ExitStack, contextmanager, suppress

import pytest

KEEPER = pytest.StashKey()
"""In the process of a file, the pipe to its keeper."""


@contextmanager
def shared_server(config, start, *arguments):
    """What the context manager `start(folder, *arguments)` gives, which must be picklable.

    It is entered once in the keeper, or here if the files share this process.
    """
    keeper = config.stash.get(KEEPER, None)
    if keeper is None:
        with start(config._tmp_path_factory.mktemp("server"), *arguments) as server:
            yield server
        return
    request = start, arguments
    keeper.send(request)
    while (answer := keeper.recv())[0] != request:
        pass  # An earlier file has died while it waited for this answer.
    _, result = answer
    if isinstance(result, Exception):
        raise result
    yield result


def keep_servers(pipe, config):
    """The loop of a keeper. Its servers stop when the pipe closes."""
    servers = {}
    with ExitStack() as running, suppress(EOFError, ConnectionError):
        while True:
            start, arguments = request = pipe.recv()
            try:
                if request not in servers:
                    folder = config._tmp_path_factory.mktemp(f"server-{os.getpid()}-")
                    servers[request] = running.enter_context(start(folder, *arguments))
                result = servers[request]
            except Exception as error:
                result = error
            pipe.send((request, result))

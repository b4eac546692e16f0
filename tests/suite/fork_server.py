"""A process that has imported flowlog, and forks a program for each request of `forking`.

It imports no library of an extra: those start threads, which a fork does not copy.
"""

import gc
import io
import json
import os
import pkgutil
import resource
import runpy
import socket
import sys
from importlib import import_module

PRELOADED = (
    "flowlog.broker.main",
    "flowlog.cli.main",
    "flowlog.cli.run.broker",
    "flowlog.cli.run.worker",
    "flowlog.running.workers",
    "flowlog.streams.runtime.worker",
    "rocksdict",
    "uvicorn",
    "uvloop",
)
PRELOADED_PACKAGES = (
    "flowlog.broker.cluster",
    "flowlog.broker.handlers",
    "flowlog.streams.runtime.serving",
)
REQUEST_MAX_BYTES = 1024**2


def serve(link):
    """Return only in a forked program, with its request and its standard streams."""
    while True:
        message, streams, _, _ = socket.recv_fds(link, REQUEST_MAX_BYTES, 3)
        if not message:
            os._exit(0)
        request = json.loads(message)
        reader, writer = os.pipe()
        middle_pid = os.fork()
        if middle_pid == 0:
            if os.fork() != 0:
                os._exit(0)  # The test's process adopts the orphan.
            if request["new_session"]:
                os.setsid()
            os.write(writer, str(os.getpid()).encode())
            os.close(reader)
            os.close(writer)
            return request, streams
        for descriptor in writer, *streams:
            os.close(descriptor)
        os.waitpid(middle_pid, 0)
        link.send(os.read(reader, 32))
        os.close(reader)


def take_streams(streams):
    """Python's own objects remember what kind of file they were opened on, so make new ones."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        old = getattr(sys, name)
        is_unbuffered = old.write_through and name != "stdin"
        file = os.fdopen(number, f"{old.mode}b", 0 if is_unbuffered else -1, closefd=False)
        new = io.TextIOWrapper(file, old.encoding, old.errors, "\n", write_through=is_unbuffered)
        new.reconfigure(line_buffering=name == "stderr" or new.isatty())
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def run_program(request):
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["variables"])
    resource.setrlimit(resource.RLIMIT_NOFILE, request["open_files"])
    arguments = request["arguments"]
    if arguments[0] == "-P":
        del arguments[0]
    else:
        sys.path.insert(0, os.getcwd())
    option, program, *rest = arguments
    sys.argv = [option, *rest]
    if option == "-m":
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    else:
        exec(program, {"__name__": "__main__"})


def main():
    for name in PRELOADED:
        import_module(name)
    import_module("flowlog").App  # noqa: B018 (the package imports its names at their first use)
    for name in PRELOADED_PACKAGES:
        for module in pkgutil.iter_modules(import_module(name).__path__, f"{name}."):
            import_module(module.name)
    assert len(os.listdir("/proc/self/task")) == 1, "a preloaded module has started a thread"
    gc.freeze()
    with socket.socket(fileno=int(sys.argv[1])) as link:
        link.send(b"ready")
        request, streams = serve(link)
    take_streams(streams)
    run_program(request)


if __name__ == "__main__":
    main()

"""Which failures let a test file run again with `--second-try`, and how that is reported.

Only those of another project's program that could not be installed or started. A lost record may
show as any other failure, also as a wait that times out, and a second try would hide it.
"""

from contextlib import contextmanager

from tests.e2e.clients.cache import UnavailableError


@contextmanager
def first_start(server_name):
    """Start another project's server, which has no data yet, within this block."""
    try:
        yield
    except Exception as error:
        raise UnavailableError(f"{server_name} did not start: {error}") from error


def judge(report, error):
    """Note in a failure's report whether it allows a second try."""
    report.allows_second_try = isinstance(error, UnavailableError)


def is_allowed(report):
    return getattr(report, "allows_second_try", False)


def describe(file, first_reports, terminal):
    """Print why a file needed a second try."""
    first_failure = next(report for report in first_reports if report.failed)
    reason = first_failure.longrepr.reprcrash.message.partition("\n")[0]
    terminal.write_sep("=", f"the first try of {file}")
    terminal.write_line(first_failure.longreprtext)
    terminal.write_line(f"UNSTEADY {file}: {reason[:200]}")

"""An app on separate hosts recovers from a network that fails in silence.

These tests assert no times. `python -m tests.e2e.hosts` prints them.
"""

import pytest

from tests.e2e.clients.cache import UnavailableError, skip_unless_ci
from tests.e2e.hosts import isolation
from tests.e2e.hosts.faults import FAULTS
from tests.e2e.kill.network import has_namespaces
from tests.e2e.transports import DIRECT, LIBRDKAFKA
from tests.servers.postgres import programs_folder
from tests.waiting import stretched

pytestmark = [
    pytest.mark.servers,
    pytest.mark.skipif(not has_namespaces(), reason="needs root on Linux"),
    pytest.mark.timeout(stretched(isolation.WAIT_COUNT * isolation.LIMIT_S + 60)),
]


def pytest_generate_tests(metafunc):
    """A fault takes minutes. So each turn has one as its first case, and one as a further case."""
    turn, faults = metafunc.config.option.turn or "", list(FAULTS)
    number = int(turn) if turn.isdecimal() else 0
    chosen = [(faults[(number + step) % len(faults)], DIRECT) for step in (0, len(faults) // 2)]
    others = [
        pytest.param(fault, client, marks=pytest.mark.slow)
        for client in (DIRECT, LIBRDKAFKA)
        for fault in faults
        if (fault, client) not in chosen
    ]
    metafunc.parametrize(("fault", "client"), [*chosen, *others])


def test_results_resume_and_are_exact_and_the_fault_is_reported(tmp_path, fault, client):
    try:
        programs_folder()
    except UnavailableError as error:
        skip_unless_ci(error)
    with isolation.start(fault, tmp_path, client) as process:
        process.wait(None)
    outcome = isolation.read_outcome(fault, tmp_path)
    print(outcome.row(), process.log, f"The logs are in {tmp_path}.", sep="\n")
    assert outcome.problems == []

"""The soak's verdict on made-up samples."""

from benchmarks.streams.soak import verdicts


def test_a_sawtooth_is_level_and_a_slow_rise_is_not():
    samples = [{"seconds": 60.0 * n, "saw": n % 25, "leak": 100.0 + n} for n in range(120)]
    found = {row[0]: row[3] for row in verdicts(samples)}
    assert found == {"saw": "level", "leak": "grows by 60 an hour"}

"""Durations and sizes on the settings page."""

import pytest

from tools.docs.quantities import readable


@pytest.mark.parametrize(
    ("setting", "value", "text"),
    [
        ("retention.ms", "604800000", "7 days"),
        ("log.retention.hours", "168", "7 days"),
        ("offsets.retention.minutes", "60", "1 hour"),
        ("group.consumer.session.timeout.ms", "90000", "90 seconds"),
        ("segment.bytes", "1073741824", "1 GiB"),
        ("message.max.bytes", "1048588", "about 1 MiB"),
        ("queued.max.messages.kbytes", "65536", "64 MiB"),
        ("flush.ms", "9223372036854775807", "no limit"),
        ("log.retention.hours", "5", None),
        ("fetch.wait.max.ms", "100", None),
        ("retention.ms", "-1", None),
        ("segment.jitter.ms", "0", None),
        ("group.max.size", "4096", None),
    ],
)
def test_a_value_is_shown_in_a_larger_unit_if_it_has_one(setting, value, text):
    assert readable(setting, value) == text

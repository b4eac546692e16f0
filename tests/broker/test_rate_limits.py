"""The arithmetic of quotas, with the time as an argument."""

from __future__ import annotations

import random

import pytest

from flowlog.broker import rate_limits
from flowlog.broker.admin.quotas import CONNECTIONS, MUTATIONS, PRODUCED_BYTES, REQUEST_TIME
from flowlog.broker.rate_limits import RateLimits, Windows

ALICE, ANY_USER = ("user", "alice"), ("user", None)
APP, ANY_CLIENT = ("client-id", "app"), ("client-id", None)
BY_PRECEDENCE = [
    (APP, ALICE),
    (ANY_CLIENT, ALICE),
    (ALICE,),
    (APP, ANY_USER),
    (ANY_CLIENT, ANY_USER),
    (ANY_USER,),
    (APP,),
    (ANY_CLIENT,),
]


def limits_with(quotas):
    return RateLimits(quotas, Windows(), Windows())


def one(quota, value):
    limits = limits_with({(ALICE,): {quota: value}})
    return limits, limits.limits_of("alice", "app")[quota]


def test_the_most_specific_entity_wins_for_each_quota():
    quotas = {entity: {PRODUCED_BYTES: n} for n, entity in enumerate(BY_PRECEDENCE, 1)}
    quotas[ANY_CLIENT,][REQUEST_TIME] = 50
    limits = limits_with(quotas)
    for n, entity in enumerate(BY_PRECEDENCE, 1):
        found = limits.limits_of("alice", "app")
        assert (found[PRODUCED_BYTES].per_second, found[REQUEST_TIME].per_second) == (n, 50)
        del quotas[entity]
    assert limits.limits_of("alice", "app") == {}


@pytest.mark.parametrize(
    ("entity", "account_count"), [((ANY_USER,), 2), ((ANY_CLIENT,), 3), ((ANY_CLIENT, ANY_USER), 6)]
)
def test_clients_share_what_the_entity_does_not_name(entity, account_count):
    limits = limits_with({entity: {PRODUCED_BYTES: 1}})
    found = [limits.limits_of(user, client) for user in "ab" for client in ("a", "b", "")]
    assert len({each[PRODUCED_BYTES].account for each in found}) == account_count


def test_ten_seconds_are_free_and_the_rest_is_waited_for():
    limits, limit = one(PRODUCED_BYTES, 1000)
    limits.record(limit, 4000, 0)
    assert (limits.room(limit, 0), limits.throttle_ms(limit, 0)) == (6000, 0)
    limits.record(limit, 11_000, 0)
    assert (limits.room(limit, 0), limits.throttle_ms(limit, 0)) == (0, 5000)
    assert limits.throttle_ms(limit, 400) == 4600
    assert (limits.room(limit, 11_000), limits.throttle_ms(limit, 11_000)) == (10_000, 0)


@pytest.mark.parametrize("seed", range(5))
def test_a_client_that_waits_as_told_gets_its_quota(seed):
    limits, limit = one(PRODUCED_BYTES, 100_000)
    draw, now_ms, total = random.Random(seed), 0, 0
    while now_ms < 300_000:
        total += (size := draw.randrange(30_000))
        limits.record(limit, size, now_ms)
        now_ms += 5 + limits.throttle_ms(limit, now_ms)
    assert total / now_ms * 1000 == pytest.approx(100_000, rel=0.1)


@pytest.mark.parametrize(
    ("quota", "value", "throttle_ms"),
    [
        (REQUEST_TIME, 1e-320, 1000),
        (PRODUCED_BYTES, 1, 2**31 - 1),
        (PRODUCED_BYTES, float("inf"), 0),
    ],
)
def test_throttle_times_are_bounded(quota, value, throttle_ms):
    limits, limit = one(quota, value)
    limits.record(limit, 10**8, 0)
    assert limits.throttle_ms(limit, 0) == throttle_ms
    assert 0 <= limits.room(limit, 0) < 2**31


def test_a_debt_of_mutations_is_paid_off_and_savings_are_capped():
    limits, limit = one(MUTATIONS, 2)
    assert limits.mutate(limit, 122, 0) == 50_000
    assert limits.mutate(limit, 0, 30_000) == 20_000
    assert limits.mutate(limit, 23, 10**9) == 500


def test_refused_connections_do_not_count_and_spellings_are_one_address():
    limits = limits_with(
        {(("ip", "0:0:0:0:0:0:0:1"),): {CONNECTIONS: 1}, (("ip", None),): {CONNECTIONS: 2}}
    )
    assert [limits.connect("::1", 0) for _ in range(99)].count(0) == 10
    assert limits.connect("::1", 11_000) == 0
    for address in "192.0.2.1", "192.0.2.2":
        assert [limits.connect(address, 0) for _ in range(22)] == [0] * 20 + [500] * 2


def test_many_client_ids_take_bounded_memory_and_an_active_one_is_kept(monkeypatch):
    monkeypatch.setattr(rate_limits, "TRACKED_MAX", 50)
    limits = limits_with({(ANY_CLIENT,): {PRODUCED_BYTES: 1}})
    for n in range(500):
        for client in "busy", str(n):
            limits.record(limits.limits_of("alice", client)[PRODUCED_BYTES], 1, 0)
    assert len(limits._usages) == 50
    assert limits.throttle_ms(limits.limits_of("alice", "busy")[PRODUCED_BYTES], 0) == 490_000

"""The bank gets its later projection on a broker."""

import asyncio
import importlib.util
import runpy
import sys

import pytest


@pytest.mark.thorough
def test_the_later_projection_counts_earlier_and_new_withdrawals(
    flowlog_broker, tmp_path, monkeypatch
):
    spec = importlib.util.find_spec("examples.event_bank.app")
    bank = importlib.util.module_from_spec(spec)  # A copy: other tests use the bank as it is.
    monkeypatch.setitem(sys.modules, spec.name, bank)
    spec.loader.exec_module(bank)

    def running():
        return bank.app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path))

    async def program():
        async with running():
            await bank.accounts.execute("a", bank.Deposit(100))
            for command in bank.Withdraw(1), bank.Transfer("b", 10), bank.Withdraw(2):
                await bank.accounts.execute("a", command)
            await bank.app.caught_up()
        withdrawals = runpy.run_module("examples.event_bank.later")["withdrawals"]
        async with running():
            await bank.app.caught_up()
            assert await withdrawals.get("a") == 2
            await bank.accounts.execute("a", bank.Withdraw(3))
            await bank.app.caught_up()
            assert (await withdrawals.get("a"), await bank.turnover.get("a")) == (3, 116)
            assert await bank.accounts.get("b") == bank.Account(10)

    asyncio.run(asyncio.wait_for(program(), 90))

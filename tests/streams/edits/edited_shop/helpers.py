import functools
import os
from dataclasses import asdict
from typing import ClassVar

from . import settings
from .settings import TIP, WORKER

seen = {}
DISCOUNTS = {}
TTL = os.environ.get("EDITED_SHOP_TTL", "1h")


def discount(name):
    def register(function):
        DISCOUNTS[name] = function
        return function

    return register


@discount("ada")
def regular(cents):
    return cents - 3


def scaled(factor):
    def decorate(function):
        @functools.wraps(function)
        def call(*arguments):
            return function(*arguments) * factor + 1

        return call

    return decorate


@scaled(2)
def tipped(cents, times=3):
    seen[cents] = WORKER
    return cents + TIP * times + settings.RATES["eur"] + settings.RATES["usd"] + 1


@functools.cache
def shipped(cents):
    return cents + settings.SHIPPING + settings.RATES["gbp"] + 2


@functools.singledispatch
def size(value):
    raise TypeError(value)


@size.register
def _(value: int):
    return value * 2


def with_fee(fee):
    def add(total: int, order) -> int:
        return total + order.cents + fee + 1

    return add


def times(tick, *, factor):
    return tick * factor + 1


class Pricer:
    def __init__(self, percent):
        self.share = percent / 10

    def add(self, total: float, order) -> float:
        return total + order.cents * self.share + 1

    def unused(self):
        return self.share * 2  # unrelated


class Dispatcher:
    def on_ada(self):
        return 3

    def handle(self, customer):
        return getattr(self, f"on_{customer}", int)()


TARIFFS = {}


def tariff(zone):
    def register(cls):
        TARIFFS[zone] = cls()
        return cls

    return register


@tariff(5)
class Airport:
    def price(self):
        return 30


class Rule:
    by_level: ClassVar = {}

    def __init_subclass__(cls, level):
        cls.by_level[level] = cls


class Night(Rule, level=6):
    def fee(self):
        return 4


class Check:
    pass


class Large(Check):
    def penalty(self):
        return 9


def charges(tick):
    total = sum(check().penalty() for check in Check.__subclasses__())
    total += sum(asdict(settings.gift).values())
    if tick in TARIFFS:
        total += TARIFFS[tick].price()
    if tick in Rule.by_level:
        total += Rule.by_level[tick]().fee()
    return total


def zone_fee(tick):
    return int(settings.Zone(tick, len("west")) == settings.CENTRE)


def report():
    return 12  # unrelated

import functools

from . import settings
from .settings import TIP, WORKER

seen = {}
DISCOUNTS = {}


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


def report():
    return 12  # unrelated

import os
from dataclasses import dataclass, field

BASE = 19
VAT = BASE + 100
LOW, UNUSED = (
    2,
    3,  # unrelated
)
RATES = {"eur": 4}
RATES["usd"] = 5
RATES.update(gbp=6)
SHIPPING = int(os.environ.get("EDITED_SHOP_SHIPPING", 7))
WORKER = os.getpid()
try:
    TIP = int(os.environ["EDITED_SHOP_TIP"])
except KeyError:
    TIP = 8


@dataclass
class Settings:
    fee: int = 9
    deposit: int = field(default_factory=lambda: int(os.environ.get("EDITED_SHOP_DEPOSIT", 2)))
    port: int = 8000  # unrelated
    handling: int = len("")
    threads: int = 4  # unrelated


settings = Settings(
    handling=3,
    threads=8,  # unrelated
)


@dataclass
class Extras:
    wrapping: int = 2
    card: int = len("")


gift = Extras(card=3)


@dataclass
class Zone:
    ring: int
    sector: int = 4


CENTRE = Zone(ring=5)

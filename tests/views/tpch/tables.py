"""The columns of TPC-H that its queries read, with so few values that every query finds rows."""

from datetime import date, timedelta
from decimal import Decimal
from random import Random

SIZES = {
    "region": 2,
    "nation": 3,
    "supplier": 6,
    "part": 9,
    "partsupp": 18,
    "customer": 12,
    "orders": 24,
    "lineitem": 72,
}
NATIONS = ("FRANCE", 0), ("GERMANY", 0), ("BRAZIL", 1)
PARTS = ("Brand#12", "SM BOX"), ("Brand#23", "MED BOX"), ("Brand#45", "LG BOX")


def random_row(random: Random, table: str, number: int) -> dict:
    """The row with this number. Its primary key is always the same."""
    of = random.choice

    def money():
        return Decimal(random.randrange(100, 900_000)).scaleb(-2)

    def day():
        return date(1994, 12, 1) + timedelta(random.randrange(150))

    def key(other):
        return random.randrange(SIZES[other])

    def person(prefix):
        fields = {
            "name": f"{table} {number}",
            "address": of(["north", "south"]),
            "nationkey": key("nation"),
            "phone": f"{of([13, 31, 40])}-555",
            "acctbal": money() - 1000,
            "comment": of(["quiet", "kind", "the Customer has Complaints"]),
        }
        return {f"{prefix}_{name}": value for name, value in fields.items()}

    def supply(at):
        return at // 2, (at // 2 + at % 2) % SIZES["supplier"]

    match table:
        case "region":
            return {"r_regionkey": number, "r_name": ("EUROPE", "AMERICA")[number]}
        case "nation":
            name, region = NATIONS[number]
            return {"n_nationkey": number, "n_name": name, "n_regionkey": region}
        case "supplier":
            return {"s_suppkey": number, **person("s")}
        case "customer":
            segment = of(["BUILDING", "MACHINERY"])
            return {"c_custkey": number, "c_mktsegment": segment, **person("c")}
        case "part":
            brand, container = PARTS[number % 3]
            return {
                "p_partkey": number,
                "p_name": of(["forest green", "forest blue", "lime green"]),
                "p_mfgr": of(["one", "two"]),
                "p_brand": brand,
                "p_type": of(
                    ["ECONOMY ANODIZED BRASS", "PROMO PLATED BRASS", "MEDIUM POLISHED TIN"]
                ),
                "p_size": of([3, 3, 9, 12]),
                "p_container": container,
            }
        case "partsupp":
            part, supplier = supply(number)
            return {
                "ps_partkey": part,
                "ps_suppkey": supplier,
                "ps_availqty": random.randrange(1, 80),
                "ps_supplycost": money(),
            }
        case "orders":
            return {
                "o_orderkey": number,
                "o_custkey": key("customer") * 2 // 3,
                "o_orderstatus": of("FFO"),
                "o_totalprice": money(),
                "o_orderdate": day(),
                "o_orderpriority": of(["1-URGENT", "2-HIGH", "5-LOW"]),
                "o_shippriority": 0,
                "o_comment": of(["plain", "plain", "some special late requests"]),
            }
    part, supplier = supply(key("partsupp"))
    return {
        "l_orderkey": number // 3,
        "l_partkey": part,
        "l_suppkey": supplier,
        "l_quantity": Decimal(of([1, 2, 10, 20, 21, 45]) * 100).scaleb(-2),
        "l_extendedprice": money(),
        "l_discount": Decimal(random.randrange(11)).scaleb(-2),
        "l_tax": Decimal(random.randrange(9)).scaleb(-2),
        "l_returnflag": of("RAN"),
        "l_linestatus": of("FO"),
        "l_shipdate": day(),
        "l_commitdate": day(),
        "l_receiptdate": day(),
        "l_shipinstruct": of(["DELIVER IN PERSON", "DELIVER IN PERSON", "NONE"]),
        "l_shipmode": of(["AIR", "MAIL", "SHIP"]),
    }

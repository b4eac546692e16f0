"""Whatever a user types, the translation ends with SQL or with an error for the client."""

import random
from collections import Counter

import pytest

from flowlog.sql.postgres.dialect.parsing import parse
from flowlog.sql.postgres.dialect.queries import Table, Translator
from flowlog.sql.postgres.dialect.scopes import NamedValue, Scope
from flowlog.sql.postgres.dialect.values import Value
from flowlog.sql.postgres.errors import PgError
from flowlog.sql.postgres.tokens import tokens
from tests.sql.postgres.dialect.allowed import SYNTAX

KINDS = {
    **dict.fromkeys(("id", "status", "bytes", "cores", "userId"), "int8"),
    **dict.fromkeys(("host", "region"), "text"),
    "ms": "float8",
    "ok": "bool",
    "ts": "timestamptz",
    "meta": "json",
    "tags": "_text",
}
TABLE = Table("t", tuple(NamedValue(name, Value("x", kind)) for name, kind in KINDS.items()))


@pytest.mark.thorough
@pytest.mark.parametrize("count", [500, pytest.param(15_000, marks=pytest.mark.slow)])
def test_a_query_with_a_wrong_word_is_translated_or_refused(count):
    rng, outcomes = random.Random(1), Counter()
    queries = [[one[0] for one in tokens(text)] for text in SYNTAX]
    for _ in range(count):
        words = rng.choice(queries).copy()
        place, other = rng.randrange(len(words)), rng.choice(rng.choice(queries))
        words[place : place + rng.randrange(3)] = [other] * rng.randrange(2)
        text = "".join(f" {one} " if one[0].isalpha() else one for one in words)
        try:
            Translator(lambda _: TABLE, {}).query(parse(text), Scope())
            outcomes["translated"] += 1
        except PgError:
            outcomes["refused"] += 1
        except Exception as error:
            outcomes[f"{error!r} in {text}"] += 1
    assert set(outcomes) == {"translated", "refused"}, "\n".join(outcomes)

"""Rows of edge values, and random expressions over them."""

from __future__ import annotations

import random
import re
from array import array
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from math import inf, nan
from typing import Any
from uuid import UUID

import sqlglot

from flowlog.views.expressions import Column, Expr, SqlType, bind, bind_aggregate, is_aggregate


def _decimal(precision: int, scale: int, texts: str) -> tuple[SqlType, list[Any]]:
    kind = SqlType("decimal", precision=precision, scale=scale)
    return kind, [Decimal(f"{Decimal(one):.{scale}f}") for one in texts.split()]


_MOMENTS = [
    datetime.fromisoformat(one)
    for one in (
        *("1970-01-01", "1969-12-31T23:59:59.999499", "2024-02-29T12:30:45.123456"),
        *("2021-01-03T00:00:00.5", "2023-10-29T02:30", "2023-03-26T02:30", "1999-12-31T23:59:59"),
        *("2024-12-30T13:05:07.0015", "1960-05-31T07:00:01", "2030-01-31T00:00:00.000001"),
    )
]
_TEXTS = [
    "",
    "a",
    "abc",
    "Straße İΣ ᾳǆ",
    " a,b,,c\xa0 ",
    "a%c",
    "%a_",
    "aXbXc\n",
    ",",
    "🙂é",
    "aaa",
]
_SPELLED = [
    *(
        "1",
        " -12 ",
        "2.5",
        "-0.5",
        "1e3",
        "1_000",
        "0x1F",
        ".5",
        "5.",
        "+7",
        "x",
        "",
        "nan",
        "-inf",
    ),
    *("99999999999999999999", "1.005", "T", "no", "2024-02-29", "2023-02-29", "2024/1/2 3:04"),
    *("2024-01-02T23:04:05.1234567-05:30", "2024-01-02 03:04:05Z", "12:34:56.5", "25:00", "1 2"),
    *("550e8400-e29b-41d4-a716-446655440000", "{550E8400E29B41D4A716446655440000}"),
]
_JSON = [
    r'{"a": {"b": [1.50, "x\u00e9", null, true]}, "n": -0, "a b": "\u001f\n\"/\\u001f"}',
    r'{"a": ["\u001f\t\u007f", {"b": 2, "b": 3}], "a": 5, "n": 1e2, "a.b": false}',
    "[1e21, 1e20, 1.5e-7, 1e-6, 123456789012345678901234, -0.0, 1e999, 1.25e300, NaN, {}]",
    *('{"a": null, "n": 0.1}', '"a"', " 7 ", "null", "{", "", "[[3, 4]]"),
]
_WRITTEN = [
    *(
        "2024-02-29",
        " 24-2-9 ",
        "2023-02-29",
        "0000-01-01",
        "2024-13-01",
        "2024-02-29x",
        "epoch",
        "",
    ),
    *(
        "20240229",
        "2024021",
        "2024-02-29  23:59:07.25",
        "2024-02-29 24:00:00.1",
        "2024-02-29 1:2:60.0",
    ),
    *(
        "3 feb 69 12:05 am",
        "03 FEB 68 12:05 PM",
        "3 Feb 01 0:05 pm",
        "3 Feb 01 1:05 pm",
        "June 5, 2020",
    ),
    *(
        "2020 5+01:30",
        "2020 5-0130",
        "2020 5+02",
        "2020 5+1",
        "2020 5+01:",
        "2020 5+01:30:15",
        "2020 5+99",
        "2020 5Z",
    ),
]
_FLOATS = [
    0.0,
    -0.0,
    0.5,
    2.5,
    -2.5,
    3.5,
    -7.0,
    0.1,
    1.005,
    1e16,
    1.5e-7,
    1e308,
    inf,
    -inf,
    nan,
    2.0,
]
VALUES: dict[str, tuple[SqlType, list[Any]]] = {
    "b": (SqlType("boolean"), [True, False]),
    "n": (SqlType("integer"), [0, 1, 2, 3, 5, 12, -1, -2, -7]),
    "i": (SqlType("integer"), [0, 1, -1, 7, -25, 2**31 - 1, -(2**31)]),
    "l": (SqlType("bigint"), [0, 2, -7, 150, 1700000000123, 2**53 + 1, 2**63 - 1, -(2**63)]),
    "h": (SqlType("hugeint"), [0, 3, -(2**64), 10**30]),
    "f": (SqlType("double"), _FLOATS),
    "g": (SqlType("float"), [*array("f", _FLOATS), *array("f", [3e38, 2**24, 1e-45, 2.675])]),
    "p": _decimal(12, 2, "0 1.5 2.5 -2.5 -0.04 0.05 7 123.45 9999999999.99"),
    "q": _decimal(38, 6, "0 1.5 -0.000001 2.345678 -7 12345678901234567890123456789012.5"),
    "s": (SqlType("varchar"), _TEXTS),
    "w": (SqlType("varchar"), _SPELLED),
    "j": (SqlType("varchar"), _JSON),
    "k": (SqlType("varchar"), _WRITTEN),
    "d": (SqlType("date"), [one.date() for one in _MOMENTS]),
    "t": (SqlType("timestamp"), _MOMENTS),
    "z": (SqlType("timestamptz"), [one.replace(tzinfo=UTC) for one in _MOMENTS]),
    "c": (SqlType("time"), [time(), time(23, 59, 59, 999000), time(7, 5, 3)]),
    "v": (SqlType("interval"), [timedelta(seconds=one) for one in (0, 1.5, -3600, 86400, 4e6)]),
    "u": (SqlType("uuid"), [UUID(int=1), UUID(int=2**127), UUID(int=2**128 - 1)]),
    "y": (SqlType("blob"), [b"", b"\0", b"\xff", b"ab"]),
    "a": (SqlType("list", item=SqlType("bigint", True)), [[], [1], [2, None, -7]]),
    "r": (
        SqlType("struct", fields=(("x", SqlType("bigint", True)), ("Name", SqlType("varchar")))),
        [{"x": 1, "Name": "a"}, {"x": None, "Name": ""}],
    ),
}
COLUMNS = [
    Column(f"{letter}{number}", kind.or_null(number == 2))
    for letter, (kind, _) in VALUES.items()
    for number in (1, 2)
]
"""Those that end in 2 have NULL."""


def bound(sql: str, columns: Any = COLUMNS, functions: Any = None, **options: Any) -> Expr:
    by_name = {one.name.lower(): one for one in columns}

    def resolve(node: Any) -> Expr | None:
        if is_aggregate(node):
            return bind_aggregate(node, resolve, functions or {}, **options)
        is_column = isinstance(node, sqlglot.exp.Column) and not node.table
        return by_name.get(node.name.lower()) if is_column else None

    return bind(sqlglot.parse_one(sql, read="duckdb"), resolve, functions or {})


def random_rows(rng: random.Random, count: int) -> list[tuple[Any, ...]]:
    """Each column has all its values, if there are enough rows."""
    columns = []
    for column in COLUMNS:
        values = VALUES[column.name[0]][1] + [None] * column.type.nullable
        values = rng.sample(values, len(values)) + rng.choices(values, k=count)
        columns.append(rng.sample(values[:count], count))
    return list(zip(*columns, strict=True))


def load(connection: Any, rows: list[tuple[Any, ...]]) -> None:
    """As the table `edges`, whose column `id` gives their order."""
    types = ", ".join(f"{one.name} {one.type.text()}" for one in COLUMNS)
    connection.execute(f"create or replace table edges (id integer, {types})")
    if rows:
        texts = (f"({at}, {', '.join(map(_literal, row))})" for at, row in enumerate(rows))
        connection.execute(f"insert into edges values {', '.join(texts)}")


def _literal(value: Any) -> str:
    if value is None or isinstance(value, list | dict):
        return repr(value).replace("None", "null")
    if isinstance(value, timedelta):
        return f"'{value.total_seconds()} seconds'"
    return (
        "'" + "".join(f"\\x{n:02X}" for n in value) + "'" if type(value) is bytes else f"'{value}'"
    )


_GROUPS = {
    "N": "nilhfgpq",
    "I": "nil",
    "M": "dtz",
    "T": "tz",
    "O": "bnlfgpqsdtzcvuy",
    "S": "bilfgpsdtzcu",
}
_LITERALS = {
    "b": ["true", "false"],
    "n": ["0", "1", "2", "-3"],
    "l": ["3000000000"],
    "f": ["1e0", "2.5e-1"],
    "p": ["0.5", "1.25", "-0.05", "100.0"],
    "s": ["'a'", "''", "','", "'X'"],
    "d": ["date '2024-01-31'"],
    "t": ["timestamp '2024-02-29 12:00:00'"],
    "z": ["timestamptz '2024-02-29 12:00:00+02'"],
    "v": ["interval 90 minutes", "interval '1 day 2 hours'", "'1.5 seconds'::interval"],
}
_UNITS = "microseconds|millisecond|second|mins|hour|day|week|month|quarter|year"
_PARTS = f"{_UNITS}|dow|isodow|doy|isoyear"
TEMPLATES = {
    # By the letter of the result's type. $x is an expression, @ is one random type for all its places,
    # and <a|b> gives a template for each choice.
    "b": """
        $N <=|!=|«|«=|»|»=> $N; $@ <=|!=|«|«=|»|»=> $@; $f <=|!=|«|«=|»|»=> $f; $M <=|«> $M; $M » '2000-01-01'
        $b <and|or> $b; $b and $b or $b; not $b; $O is <null|not null>; $b is <true|not true|false>
        $@ is <distinct|not distinct> from $@; $f is <distinct|not distinct> from $f; $l = '2'
        <$b|$w> <=|!=> <1|0>; <$b|$w> in (1, 2); $v » '1 hour'
        $N <between|not between> $N and $N; $N <in|not in> (1, 2.5, -7); $@ <in|not in> ($@, $@)
        $n <in|not in> (1, null); $s in ('a', 'abc'); <$f|$g> in (0, 'nan'); $g <=|«> <0.1|$g|$f|$l>; $s <like|not like|ilike> $s
        $s like <'a%'|'%c'|'%b%'|'a'|'%'|'a_c'|'%a%c%'|'_%'|''>; $s <like|not ilike> 'a!%%' escape '!'
        <starts_with|ends_with|contains|prefix|suffix>($s, $s); <isnan|isinf|isfinite>($f)
        regexp_matches($s, <'^a.*c$'|'\\w{3}'|'x', 'i'|'c.', 's'>); regexp_full_match($s, 'a+')
        <list_contains|contains>($a, $n); <$N|$w>::boolean; try_cast($w as boolean)""",
    "l": """
        $I <+|-|*|//|%|&> $I; $I ¦ $I; $h <+|*|//|%> $I; - $I; abs($I); sign($N); mod($l, $n); $l + null
        round($l, <-1|2>); trunc($l); <$N|$w|$b>::<tinyint|integer|bigint>; try_cast(<$w|$f> as integer)
        <length|len>(<$s|$a>); strpos($s, $s); position($s in $s); $d - $d; $a[$n]; $r.x; ($r).X; $r['x']
        struct_extract($r, 'x'); array_length($a); list_extract($a, 1); extract(<PARTS> from $M)
        date_part('<hour|second|ms>', $c); <year|quarter|month|week|weekofyear|day|dayofmonth>($M)
        <dayofweek|isodow|dayofyear|hour|minute|second|epoch_ms|epoch_us>($M)
        date_diff('<UNITS>', $M, $M); date_diff('day', '2020-01-01', $M)
        $a[$n:$n][<1|-1>]; len($a[$n:]); [$l, $n, null][$n]; (string_split($w, ',')::int[])[1]
        <range|generate_series>($n, $n, $n)[<2|-1>]; len(range($n)); try_cast($j -» <'a'|'n'|0|'$.a.b[1]'> as bigint)
        date_sub('<UNITS>', $M, $M); <yearweek|decade|century|millennium|era>($M); <timezone|timezone_hour|timezone_minute>(<$T|$c>)
        <ascii|strlen>($s); extract(day from $t - <$t|$d>); day($z - timestamptz '2020-01-01')
        extract(<year|month> from age($M, $M)); date_part('years', age($t, $d)); month(age($z, $z))""",
    "f": """
        $f <+|-|*|/|//|%> $N; $N </|**> $N; $p // $N; - $f; <abs|floor|ceil|trunc|round>($f); floor($l)
        round($f, $n); <sqrt|exp|ln|log|log2|log10>($N); power($f, $f); <$N|$g|$w|$b>::double
        <sin|cos|tan|asin|acos|atan|radians|degrees>(<$f|$n>); atan2($f, $n); pi() * $n
        try_cast($j -» <'a'|'n'|0> as double); epoch(<$M|$v|$c>); julian($M); extract(epoch from $T); <greatest|least>($f, $N, $f)""",
    "g": """
        $g <+|-|*|/|//|%> <$g|$l|$p>; $I / $g; - $g; <abs|floor|ceil|trunc|round>($g); round($g, $n)
        <$l|$h|$f|$p|$q|$w|$b>::<real|float>; try_cast(<$f|$w> as float4); coalesce($g, <$l|$q>)
        <'16777217.0000000001'|16777217.0000000001|9007199791611905>::float""",
    "p": """
        $p <+|-|*|%> <$p|$q|$I>; $I * (1 - $p); - $p; <abs|floor|ceil|trunc|round>(<$p|$q>)
        round(<$p|$q>, <1|4|-1>); <$N|$g|$w|$b>::decimal(<10, 2|4|38, 10>); coalesce($p, <$q|$I>)
        case when $b then $p else $I end""",
    "s": """
        <lower|upper|trim|ltrim|rtrim|md5>($s); <trim|ltrim|rtrim>($s, $s); trim(both 'a' from $s)
        substring($s, $n); substr($s, $n, $n); substring($s from 2 for 2); <left|right>($s, $n)
        <lpad|rpad>($s, $n, $s); replace($s, $s, $s); split_part($s, <$s|','>, $n); $s ¦¦ $S
        concat($s, $S, $s); concat_ws($s, $s, $S); string_split($s, <$s|','>)[$n]; $r.name; try_cast($p as decimal(2, 2))::varchar
        <$b|$l|$f|$g|$p|$q|$d|$t|$z|$c|$u>::varchar; <dayname|monthname>($M)
        $j -»» <'a'|'n'|'a b'|'a.b'|0|'$'|'$.a.b[1]'|'$.a[1].b'|'$[0][1]'|'$."a b"'>; $j -» 'a' -»» 'b'
        repeat($s, $n); translate($s, $s, $s); array_to_string(string_split($s, ','), '-'); strftime('%U %W', $M)
        reverse($s); string_split_regex($s, 'b+')[$n]; $s[$n:$n]; $s[:$n]; regexp_split_to_array($s, <'[, ]+'|',*'|'^a'|''|'$'>)[$n]
        printf('%s: %d%% %05d %,d %3d', $s, $I, $l, $l, $n); printf('<%.2f|%f|%,.0f>', <$f|$p|$g>)
        format('{{{}}} {} {:,} {:03d}', $s, $I, $l, $n); format('{:<.1f|,.2f>}', <$f|$p>)
        json_extract_string($j::json, '$.a.b[3]')
        regexp_extract($s, <'[a-c]+'|'(a)(X)?', 2|'(B)', 1, 'i'>)
        regexp_replace($s, <'a', '-'|'(a)(.)', '\\2\\1', 'g'|'b*', '-', 'g'|'$', '!', 'g'>)
        strftime($M, '<%Y-%m-%d %H:%M:%S.%f|%y {%j} %I%p %g%%|%a %A %b %B %G %V %u %w|%-d %-m %-H %-y %-j>')""",
    "d": """
        $d <+|-> $n; $n + $d; date_add($d, $n); <$M|$w>::date; date($T); last_day($M); make_date(2024, $n, 30)
        time_bucket(interval <'3 days'|'2 months'|'5 hours'>, $d); time_bucket(interval 7 days, $d, date '2001-02-03')""",
    "t": """
        <$d|$t> <+|-> <$v|interval 1 month|interval '2' year|interval ($n) month>; $v + $t; $d + $c; date_add($t, <$v|interval 1 month>); epoch_ms($l)
        interval 1 quarter + $t; date_trunc('month', $t::date); $t + interval 1 month * $n; <$M|$w>::timestamp; date_trunc('<UNITS>', <$d|$t>)
        time_bucket(interval <10 seconds|7 hours|1 week|5 months>, $t); time_bucket(interval 1 hour, $t, timestamp '2020-01-01 00:10')
        <strptime|try_strptime>($k, '<%Y-%m-%d|%Y%m%d|%Y-%m-%d %H:%M:%S.%f|%Y-%m-%d %H:%M:%S.%g|%-d %b %y %I:%M %p|%B %d, %Y>')
        generate_series(d1, d1 + 70, interval <1 month|9 days>)[-1]
        $z at time zone '<Europe/Berlin|UTC>'; timezone('Asia/Kolkata', $z)""",
    "z": """
        $z <+|-> <$v|interval 1 month>; <$v|interval 1 year> + $z; <$M|$w>::timestamptz; to_timestamp(<$f|$p|$i>)
        date_trunc('<UNITS>', $z); time_bucket(interval <10 seconds|2 days|1 year>, $z); coalesce($M, $z)
        <strptime|try_strptime>($k, '%Y %H%z')
        time_bucket(interval 1 day, $z, timestamptz '2020-01-01 00:00+05'); $t at time zone '<Europe/Berlin|America/New_York>'""",
    "v": "$T - $T; $v <+|-> $v; $v * $n; $n * $v; - $v; interval ($n) minute; to_days($n)",
    "c": "<$t|$w>::time",
    "u": "$w::uuid",
    "@": """
        case when $b then $@ when $b then $@ else $@ end; case when $b then $@ end; if($b, $@, $@)
        case $n when 1 then $@ when $n then null else $@ end; <coalesce|ifnull|nullif|greatest|least>($@, $@)""",
}  # fmt: skip
_SIGNS = str.maketrans("«»¦", "<>|")


def _choices(template: str) -> list[str]:
    if not (found := re.search(r"<(.*?)>", template)):
        return [template.translate(_SIGNS)]
    start, end = template[: found.start()], template[found.end() :]
    return [one for choice in found[1].split("|") for one in _choices(start + choice + end)]


_EXPANDED = {
    letter: [
        one
        for template in re.split(r"[;\n]", text.replace("UNITS", _UNITS).replace("PARTS", _PARTS))
        if template.strip()
        for one in _choices(template.strip())
    ]
    for letter, text in TEMPLATES.items()
}


def random_expressions(rng: random.Random, nested: int) -> list[str]:
    """Each template over columns, and so many that are nested and have literals."""
    templates = [one for several in _EXPANDED.values() for one in several]
    flat = [_filled(rng, one, 0) for one in templates]
    return flat + [_filled(rng, one, 2) for one in rng.choices(templates, k=nested)]


def _filled(rng: random.Random, template: str, depth: int, same: str = "") -> str:
    same = same or rng.choice(_GROUPS["O"])

    def operand(found: re.Match[str]) -> str:
        letter = same if found[1] == "@" else rng.choice(_GROUPS.get(found[1], found[1]))
        if depth and letter in _EXPANDED and rng.random() < 0.5:
            inner = rng.choice(_EXPANDED[letter if rng.random() < 0.8 else "@"])
            return f"({_filled(rng, inner, depth - 1, letter)})"
        if depth and letter in _LITERALS and rng.random() < 0.4:
            return f"({rng.choice(_LITERALS[letter])})"
        return f"{letter}{rng.choice('12')}"

    return re.sub(r"\$([a-zA-Z@])", operand, template)

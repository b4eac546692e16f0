"""Queries that use everything that the dialect allows. Those for functions and casts are generated."""

import itertools

from flowlog.sql.postgres.dialect import patterns, times
from flowlog.sql.postgres.dialect.conversions import CASTS

MOMENTS = [
    *("2024-10-27 00:30:00.25+00", "2024-10-27 01:30:59.999999+00", "2024-03-31 02:30:00+00"),
    *("1969-12-31 23:59:58.5+00", "2021-01-03 12:00:00+00", "2024-01-31 23:00:00+00"),
]
SAMPLES = {
    "int2": [-7, 1, 2, 3, 100, 12],
    "int4": [-2, 1, 2, 3, 25, 7],
    "int8": [-7, 1, 2, 9999, 10000, 30001],
    "numeric": ["-2.500", "0.005", "1.005", "2.500", "9999.999", "12345.678"],
    "float4": [-2.5, 0.5, 1.1, 3.5, 100, 0.001],
    "float8": [-2.5, 0.5, 1.005, 3.5, 1234.5678, 0.001],
    "text": ["", " a,b ", "Straße É😀", ",", "a_1%\n2.", "a"],
    "bool": ["t", "f"] * 3,
    "date": [one[:10] for one in MOMENTS],
    "time": [one[11:-3] for one in MOMENTS],
    "timestamp": [*MOMENTS[1:], "2024-10-27 02:30:00"],
    "timestamptz": MOMENTS,
    "interval": ["1 day", "-90 min", "1 mon 2 days 03:04:05.5", "25 hours", "-14 months", "1.5 w"],
    "uuid": ["F81D4FAE-7dec-11d0-a765-00a0c91e6bf6"] * 6,
    "_text": ["{}", "{a}", '{"",NULL,"b c"}', "{NULL}", "{a,b}", "{é}"],
    "_int4": ["{}", "{1}", "{1,NULL,-3}", "{NULL}", "{2,2}", "{0}"],
    "_int8": ["{}", "{1}", "{1,NULL,-3}", "{NULL}", "{2,2}", "{0}"],
}
"""Each type also gets a null."""


def _quoted(*texts):
    return [f"'{one}'" for one in texts]


_REGEXES = _quoted(
    *("", "^a", "a.b", "%.2", r"\d\.$", r"^\w+\s", r"\W\S\D", "[^a-z, ]{{2,}}", r"[\d_]", "é"),
    *(f"^[{one}]+" for one in patterns._CLASSES),
)
_FORMATS = [
    f"{mode}{spelled} {mode}{spelled.lower()}/{spelled.upper()}"
    for spelled in (*times.NUMBER_PATTERNS, *times.NAME_PATTERNS)
    for mode in ("", "FM")
]
_FIELDS = {
    "date": times.DATE_FIELDS,
    "time": times.CLOCK_FIELDS,
    "interval": ["year", "month", "day", *times.CLOCK_FIELDS],
    **dict.fromkeys(("timestamp", "timestamptz"), (*times.DATE_FIELDS, *times.CLOCK_FIELDS)),
}
_ZONES = _quoted("UTC", "america/new_york", "Asia/Kathmandu")
_OF_ANY_TYPE = ["{int4}", "{numeric}", "{float8}", "{text}", "{bool}", "{date}", "{timestamptz}"]
_TEXTS = {
    **dict.fromkeys(("int2", "int4", "int8"), ("12", " -3 ", "+0")),
    **dict.fromkeys(("numeric", "float8"), ("1.50", "-.5", " 7")),
    **dict.fromkeys(
        ("date", "timestamp", "timestamptz"),
        ("2024-10-27", "2024-10-27T23:30:00.5-05:00", "2024-10-27 02:30", "2024-10-27T23:30:00Z"),
    ),
    "bool": ("TRUE", " f", "1"),
    "uuid": SAMPLES["uuid"][:1],
}
_OPERATORS = {
    "+",
    "-",
    "*",
    "/",
    "%",
    "^",
    "||",
    "~",
    "~*",
    "LIKE",
    "ILIKE",
    "SIMILAR TO",
    "@>",
    "&&",
}


def _arguments(name, kinds, place):
    """The choices for an argument. {TYPE} is a column of samples."""
    kind = kinds[place]
    match name, place:
        case "extract" | "date_part", 0:
            return _quoted("epoch", *_FIELDS[kinds[1]])
        case "date_trunc", 0:
            return _quoted(*times.TRUNCATIONS)
        case ("date_trunc", 2) | ("timezone", 0):
            return _ZONES
        case "date_bin", 0:
            return ["interval '7 min'", "interval '1 day 0.5 s'"]
        case "to_char", 1:
            return _quoted(" ".join(_FORMATS), 'YYYY-MM-DD"T"HH24:MI @0 %d é')
        case "to_date" | "to_timestamp", 0 if kind == "text":
            return ["to_char({timestamp}, 'YYYY-MM-DD HH24:MI:SS.US')"]
        case "to_date" | "to_timestamp", 1:
            return _quoted("YYYY-MM-DD HH24:MI:SS.US")
        case "date", 0 if kind == "text":
            return ["{date}::text"]
        case "round" | "trunc", 1:
            return ["2", "0", "-1", "5"]
        case "~" | "~*", 1:
            return [*_REGEXES, "'(a|É)+?(?:,|_)'"]
        case "substring" | "regexp_replace", 1 if kind == "text":
            return _quoted("[a-z]+", r"(\w),", r"(a)_(\d)", "^.")
        case "regexp_replace", 2 | 3:
            return _quoted("<&>") if place == 2 else _quoted("g", "gi")
        case "LIKE" | "ILIKE", 1:
            return ["{text}", *_quoted(r"a\_%", "%é_", "a!_1!%%", "_")]
        case "LIKE" | "ILIKE", 2:
            return _quoted("!", "")
        case "SIMILAR TO", 1:
            return _quoted("a", "%(a|b)_", r"a\_[0-9]\%%.", "_{{2,}}", "a.1%", ",?")
        case "format", 0:
            return _quoted("%s is 100%% é")
        case ("json_build_object", 0) | ("string_agg", 1):
            return _quoted('a"b')
        case "row_to_json", 0:
            return ["a"]
        case "json_array_length", 0:
            return ["to_json({_text})"]
        case "percentile_cont" | "percentile_disc", 0:
            return ["0", "0.5", "0.34", "1"]
        case "pg_size_pretty", 0:
            return [f"{{{kind}}}", f"{{{kind}}} * 1048523", f"{{{kind}}} * 123456789012"]
        case "ntile", 0:
            return ["3"]
        case "lag" | "lead", 1:
            return ["2", "-1"]
        case "sqrt" | "ln" | "log" | "log10" | "^" | "power" | "pow", 0:
            return ["abs({float8})"]
        case ("exp", 0) | ("^" | "power" | "pow", 1):
            return ["({float8} / 100)"]
        case "lpad" | "rpad", 2:
            return _quoted("xé")
        case ("substr" | "substring", 2) | ("make_date", 0 | 2):
            return ["abs({int4})"]
        case "make_date", 1:
            return ["2"]
        case "width_bucket", 1 | 2 | 3:
            return [["0.5", "2000.5", "4000"][place - 1] + f"::{kind}"]
        case "generate_series", 1 if kind.startswith("timestamp"):
            return [f"a.{kind}_ + interval '3 days'"]
        case "generate_series", 1:
            return [f"a.{kind}_ + 5"]
        case "generate_series", 2:
            return (
                ["interval '1 day'", "interval '7 hours'"] if kind == "interval" else [f"2::{kind}"]
            )
        case "coalesce" | "greatest" | "least" | "nullif", _:
            return ["{int4}", "{int8}", "{numeric}", "{float8}"]
        case "lag" | "lead", 0 | 2 if len(kinds) == 3:
            return ["{int4}", "{numeric}"]
    if kind == "array":
        return ["{_text}", "{_int4}"]
    return _OF_ANY_TYPE if kind in ("any", "...") else [f"{{{kind}}}"]


def calls_of(signature):
    """Expressions on the tables a, b and c, which each have all samples."""
    name, kinds = signature.name, signature.parameters
    choices = [_arguments(name, kinds, place) for place in range(len(kinds))]
    if len(kinds) > 1 and all(one is _OF_ANY_TYPE for one in choices[-2:]):
        choices[-2] = ["{text}"]
    for chosen in itertools.product(*choices):
        values = [
            one.format(**{kind: f"{table}.{kind}_" for kind in SAMPLES})
            for one, table in zip(chosen, "abcc", strict=False)
        ]
        if signature.role == "ordered":
            yield f"{name}({values[0]}) within group (order by {values[1]})"
        elif name in _OPERATORS:
            first, *others = values
            yield f"{first} {name} {' escape '.join(others)}" if others else f"{name} {first}"
        elif name == "extract":
            yield f"extract({values[0]} from {values[1]})"
        elif name == "now":
            yield "now() > '2024-01-01'"
        elif name == "row_to_json":
            yield "(select row_to_json(x) from (select a.int4_, a.text_, a.timestamptz_) x)"
        else:
            is_ordered = name in ("array_agg", "json_agg", "string_agg")
            call = f"{name}({', '.join(values) or '*' * (name == 'count')}{' order by a.n' * is_ordered})"
            yield call + f" over (order by a.n{', c.n' * (len(kinds) == 3)})" * (
                signature.role == "window"
            )


def casts():
    for source, target in CASTS:
        if source == "text":
            yield from (f"('{one}' || left(a.text_, 0))::{target}" for one in _TEXTS[target])
        elif source == "json":
            yield from (f"to_json(a.{kind}_)::{target}" for kind in ("text", "int8", "_text"))
        else:
            yield f"a.{source}_::{target}"


def on_samples(expressions, role="scalar"):
    text = ", ".join(expressions)
    kinds = [kind for kind in SAMPLES if f".{kind}_" in text]
    types = {kind: f"{kind[1:]}[]" if kind[0] == "_" else kind for kind in kinds}
    rows = [
        ", ".join(
            [str(n), *(f"'{SAMPLES[one][n]}'::{types[one]}" if n < 6 else "null" for one in kinds)]
        )
        for n in range(7)
    ]
    tables = [one for one in "abc" if one == "a" or any(f"{one}.{kind}_" in text for kind in kinds)]
    order = [f"{one}.n" for one in tables] + ["1"] * (role == "rows")
    return (
        f"with s({', '.join(['n', *(f'{one}_' for one in kinds)])}) as (values ({'), ('.join(rows)}))"
        f" select {text} from {', '.join(f's {one}' for one in tables)}"
        + ("" if role in ("aggregate", "ordered") else f" order by {', '.join(order)}")
    )


SYNTAX = [
    r"select host from hosts where host like 'db\_%' or host not ilike '%B%' order by 1",
    "select status / 100, count(*), format('%s', status) from public.requests group by status order by 3",
    "select region from hosts order by region desc, cores",
    "select public.hosts.host, hosts.cores c from hosts order by c desc nulls last limit all offset 1",
    "select 1, true, null, 'a', -2147483648, 2147483648, 1e3, 1.50, -(1), 1::int8, '1'::int, 2::bool",
    r"select e'a\\b\n''', $$it's$$, $x$ $$ $x$, 'a\b' /* a /* b */ */, 'é'::varchar(1), '\x00ff'::bytea",
    "select 2 + 3 * 4, -2 ^ 2, 2 ^ 3 ^ 2, 7 - 2 - 1, 7 / 2 * 2, 'a' || 1 + 2, not 1 = 2, 1 = 1 is null",
    "select interval '5' minute, interval '1 day' * 2, '1h 30m'::interval, interval '-1 day +2:03'",
    "select date '2024-01-31' + interval '1 month', timestamp '2024-01-01T10:00:00+02:00',"
    " timestamptz '2024-01-01 10:00:00.1234564Z', time '10:00', 'epoch'::timestamptz,"
    " '2024-01-01T23:59:59.9999999Z'::date, timestamp with time zone '2024-06-01 10:00 UTC'",
    "select to_date('2024-02-03', 'YYYY-MM-DD'), to_timestamp('2024-02-03 04:05:06', 'YYYY-MM-DD HH24:MI:SS')",
    "select current_date - current_timestamp::date, localtimestamp = now()::timestamp",
    "select 1.255::numeric(5, 2), 2.5::numeric(3), 1.005::float8::numeric(10, 2), cast(2.5 as int),"
    " 2.5::double precision::integer, 1::real, 1 / 3.0 * 3, floor(1 / 3.0 * 3), floor(-7 / 2.0), 0 / 5.0",
    "select id, case status when 200 then 'ok' end, case when ok then 1 else ms end, (case when ok then 1.5 else 2 end)::int,"
    " ok is true, ok is not false, ms is null, ms is not null, ok and ms > 9 or not ok, ms <> 1, ms < 5,"
    " ms <= 5, ms >= 5, host is distinct from 'db_1', ok is not distinct from null, status not between 201 and 404,"
    " bytes not in (0, null), status in (200, 404.0), host not like '%!_1' escape '!', host similar to 'db%',"
    " host ~ 'b', host !~* 'B', id % 7 from requests order by id",
    "select id, tags[1], tags[0], tags[-1], 'a' = any(tags), 'a' <> all(tags), id = any('{1,2}'), array[id, null],"
    " id > all(array[1, 2.5]), meta->'city', meta->>'city', meta #> '{retries}', meta #>> '{city}', meta->>'no.such',"
    " to_json(tags)->0, to_json(tags)->>1, to_json(tags)->>'0', meta->0, meta, tags from requests order by id",
    "select trim(' a '), trim(leading 'x' from 'xax'), trim(trailing from ' a '), trim(both 'x' from 'xax'),"
    " position('b' in 'abc'), substring('abc' from 2 for 1), substring('abc' for 2), extract(YEAR from date '2024-01-01'),"
    " timestamp '2024-01-01' at time zone 'Europe/Oslo' at time zone 'UTC', pg_catalog.lower('A'), UPPER('a')",
    "select host, (select max(ms) from requests r where r.host = h.host), exists (select 1 from requests where id = cores),"
    " cores in (select id from requests), cores > all (select id from requests where id < 3),"
    ' cores not in (select "userId" from requests), cores = any (select 2.0) from hosts h order by 1',
    "select * from (select host, cores from hosts) a full join (values ('db_1', 1), ('x', 2)) v(host, n) using (host) order by 1",
    "select h.*, x.* from (select host from hosts) h cross join lateral (select count(*) from requests r where r.host = h.host) x order by 1",
    "select a.host, b.host from hosts a right outer join hosts b on a.cores = b.cores * 2 inner join hosts c on c.host = b.host order by 2",
    "select host, g from hosts, lateral generate_series(1, cores) g where cores < 4 order by 1, 2",
    "with hosts(a) as materialized (select 1), b as (select a + 1 as a from hosts) select * from hosts, b",
    "with a as (select 1 x) select x from a union select 2.5 union all select null order by x desc limit 2 offset 1",
    "select host from hosts intersect select host from requests order by 1 limit 3",
    "select status from requests except all select 200 order by 1 limit 3",
    "select host from hosts except select host from requests intersect all select 'db_1' order by 1",
    "(select id from requests order by id desc limit 2) union all (select '7') order by 1",
    "select percentile_cont(0.5) within group (order by cores), '{1,2}'::int[] from hosts",
    "select sum(cores) > 62.5, sum(cores) = 63.4, avg(cores) < sum(cores) - 52, sum(cores) in (63.4, avg(cores)),"
    " sum(cores) in (select 63.4), max(cores) = any(array[32.4, avg(cores)]), max(cores) between avg(cores) and 31.6,"
    " greatest(sum(cores), avg(cores) * 6.01), array['a'] @> '{a}', array[1] && array[2] from hosts",
    "select j->>'a.b', j->'a'->>'b', j #>> '{a,b}', j->>'0', j->>'é', j->>'a[0]', j->>'$' from (select json_build_object("
    "'a', json_build_object('b', 1), '0', 2, 'é', 'ü', 'a[0]', 3, '$', 4) j) x",
    "select region, cores / 8, coalesce(region, 'all'), count(*) from hosts group by rollup (region, 2) order by 1, 2, 4",
    "select a.host, c.cores, d.cores from ((hosts a join hosts b using (region)) left join"
    " (hosts c join hosts d on c.cores = 2 * d.cores) on b.host = c.host) order by 1, 2",
    "select t - interval '1 mon 2 days 03:04', t + interval '-1 day 2 hours', t + interval '0 s'"
    " from (values (timestamptz '2024-10-27 01:30:00Z'), ('2024-10-28 01:30:00Z')) v(t)",
    "select percentile_disc(0.07) within group (order by id), percentile_disc(0.57) within group (order by id) from requests where id < 100",
    "select extract(hour from ts) / 6, 'a' from requests group by extract(hour from ts), 2 order by 1",
    "select 0.1::real = 0.1, 0.1::real + 1, 2 * 0.1::real, 1.5 / 0.1::real, 0.1::real in (0.1), round(2.5::real)",
    r"select e'a\n' ~ 'a$', e'a\nb' ~ '^b', e'\n' ~ '[^a]', '-' ~ '[a-]', 'a.b' ~ 'a\.b', 'a' ~ '(?i)A', 'ab' similar to 'a|b'",
    "select case when cores > 1 then 1.0 / (cores - 1) end, case when cores > 1 then ln(cores - 1) end from hosts order by cores",
    "values (1, 'a'), (2.5, null)",
    """select host, host > 'd' collate "C", host in ('édge' collate "C", 'db_1'), (host collate "C") between 'W' and 'e'"""
    ' from hosts order by host collate "C" desc',
    "select meta #>> array['city'], meta #> array[lower('RETRIES')]::text[], meta #>> array[path || 'a'],"
    " (meta->'retries')::text, (meta->'no')::varchar, json_build_object('a', id)::text || '!' from requests order by id",
    "select distinct on (region) region, host from hosts order by region, cores desc fetch first 2 rows only",
    "select status / 100 as status, count(distinct host) from requests group by status having count(*) > 1 order by 1, 2",
    "select -id as id, ok from requests group by (id, ok) order by id + 0 limit 3",
    "select string_agg(host, ',' order by cores desc) filter (where cores > 1), sum(distinct cores), avg(distinct cores),"
    " json_agg(host) filter (where false), sum(cores) filter (where false), avg(cores) filter (where false) from hosts",
    "select id, sum(bytes) over w, avg(bytes) over (w rows between 1 preceding and 2 following), count(*) over (order by ts"
    " range '2 hours' preceding), last_value(ms) over (w rows between current row and unbounded following), count(*) filter"
    " (where ok) over (order by status range between 1 preceding and current row), sum(id) over (order by status groups 1 preceding)"
    " from requests window w as (partition by host order by id) order by id",
]
"""With the generated queries, they use every allowed node and each of its arguments."""

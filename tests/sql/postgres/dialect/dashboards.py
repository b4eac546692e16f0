"""Generates the queries that Grafana, Superset, Metabase and their users write.

It draws from what dashboards use, whether flowlog supports it or not. Each query has one right
answer: its rows are in a full order.
"""

import random
from datetime import timedelta

from tests.sql.postgres.dialect.comparing import START

ZONES = ["UTC", "UTC", "Europe/Oslo", "America/New_York", "Asia/Kathmandu"]


def dashboard_query(seed):
    """The text and the time zone."""
    panel = _Panel(random.Random(seed))
    kinds = [panel.series] * 5 + [panel.top] * 3 + [panel.stat] * 3 + [panel.table] * 3
    kinds += [panel.trend, panel.joined, panel.gaps, panel.variable, panel.histogram, panel.others]
    return panel.pick(*kinds)(), panel.pick(*ZONES)


class _Panel:
    def __init__(self, rng):
        self.rng = rng
        self.time = self.pick("ts", "ts", "_timestamp")
        self.start = START + timedelta(milliseconds=rng.randrange(8 * 86_400_000))
        self.end = self.start + timedelta(hours=self.pick(6, 24, 72, 240))
        self.source = self.pick("requests", "requests", "public.requests", '"public"."requests"')

    def pick(self, *choices):
        return self.rng.choice(choices)

    def some(self, make, most):
        return [make() for _ in range(self.rng.randint(1, most))]

    def ends(self):
        return [
            f"'{one.isoformat(timespec='milliseconds')[:-6]}Z'" for one in (self.start, self.end)
        ]

    def time_filter(self):
        t, (start, end) = self.time, self.ends()
        first, last = int(self.start.timestamp()), int(self.end.timestamp())
        superset = "TO_TIMESTAMP('{:%Y-%m-%d %H:%M:%S.%f}', 'YYYY-MM-DD HH24:MI:SS.US')"
        return self.pick(
            *[f"{t} BETWEEN {start} AND {end}"] * 5,
            f"epoch >= {first} AND epoch <= {last}",
            f"{t} >= {superset.format(self.start)} AND {t} < {superset.format(self.end)}",
            f"{t} > {end}::timestamptz - interval '{self.pick('6 hours', '2 days', '1 week')}'",
            f"{t} >= timestamp with time zone '{self.start:%Y-%m-%d %H:%M:%S.000Z}'",
            f"{t} >= to_timestamp({first * 1000} / 1000.0) AND {t} < now()",
            f"{t}::date = date '{self.start:%Y-%m-%d}'",
            f"day BETWEEN {start} AND {end}",
            f"{t} > now() - interval '100 years'",
            f"{t} >= date_trunc('day', {start}::timestamptz) AND day < current_date",
        )

    def condition(self):
        return self.pick(
            f"status {self.pick('=', '<>', '>=', '<')} {self.pick(200, 404, 500)}",
            f"status / 100 = {self.pick(2, 4, 5)}",
            "status IN ('200','404')",
            "status BETWEEN 400 AND 599",
            f"host {self.pick('IN', 'NOT IN')} ('db_1','web-1','édge')",
            f"host {self.pick('LIKE', 'NOT LIKE', 'ILIKE')} "
            + self.pick(r"'db\_%'", "'db_%'", "'web%'", "'%1'"),
            r"path LIKE '%\%%'",
            "host SIMILAR TO '(db|web)%[12]'",
            f"host {self.pick('~', '~*', '!~')} "
            + self.pick("'^(db_1|web-2)$'", "'.*'", r"'^\w+$'"),
            r"path ~ '/v\d+/'",
            f"ms {self.pick('>', '<=')} {self.pick(100, 250.5, '1e3')}",
            f"{self.pick('host', 'ms', 'bytes')} IS {self.pick('', 'NOT ')}NULL",
            self.pick("ok", "NOT ok", "ok IS NOT TRUE", "ok = true", "ok = 'f'"),
            "host IS DISTINCT FROM 'db_1'",
            "meta->>'city' = 'Oslo'",
            "(meta->>'retries')::int > 1",
            "'a' = ANY(tags)",
            "host = ANY(ARRAY['db_1', 'db_2'])",
            "('All' = 'All' OR host = 'All')",
            f"extract({self.pick('dow', 'isodow', 'hour')} from {self.time}) NOT IN (0, 6)",
            "lower(host) = 'web-2'",
            '"userId" % 2 = 0',
            "price >= 19.99",
            "host IN (SELECT host FROM hosts WHERE region = 'eu')",
            "ms > (SELECT avg(ms) FROM requests)",
            "(status >= 500 OR ms > 1500)",
            self.pick("tags @> ARRAY['a']", "meta::jsonb ? 'city'", "host > 'd'", "path <> ''"),
        )

    def where(self):
        conditions = [self.condition() for _ in range(self.pick(0, 0, 1, 1, 2))]
        return "WHERE " + " AND ".join([self.time_filter(), *conditions])

    def bucket(self):
        t, seconds = self.time, self.pick(0.5, 60, 300, 3600, 21600, 86400, "2.592e+06")
        unit = self.pick("minute", "hour", "hour", "day", "day", "week", "month")
        return self.pick(
            *[f"floor(extract(epoch from {t})/{seconds})*{seconds}"] * 4,
            *[f"date_trunc('{unit}', {t})"] * 3,
            f"floor((epoch)/{seconds})*{seconds}",
            f"date_bin('{self.pick('15 minutes', '6 hours', '1 day')}', {t}, '2024-01-01')",
            f"date_trunc('{unit}', {t} AT TIME ZONE 'Europe/Oslo')",
            f"to_timestamp(floor(extract(epoch from {t}) / 3600) * 3600)",
            f"CAST({t} AS date)",
            f"date({t})",
            f"to_char({t}, '{self.pick('YYYY-MM-DD', 'YYYY-MM-DD HH24:00', 'Mon DD', 'IYYY-IW')}')",
            f"date_trunc('hour', {t}) + extract(minute from {t})::int / 15 * interval '15 min'",
            f"date_trunc('week', {t} + interval '1 day') - interval '1 day'",
            "day",
        )

    def dimension(self):
        return self.pick(
            *("host", "host", "path", "status", "ok", '"userId"', "status::text", "status / 100"),
            *("status / 100 || 'xx'", "coalesce(host, 'unknown')", "upper(host)", "meta->>'city'"),
            *("split_part(path, '/', 2)", "left(host, 2)", "host || ':' || status"),
            *("concat(host, ' ', ok)", "format('%s (%s)', host, status)"),
            r"regexp_replace(path, '/\d+', '/:id', 'g')",
            "substring(path from '^/([a-z]+)')",
            "CASE WHEN status >= 500 THEN 'error' WHEN status >= 400 THEN 'client' ELSE 'ok' END",
            f"extract({self.pick('hour', 'dow', 'week')} from {self.time})",
            f"to_char({self.time}, '{self.pick('Day', 'Dy', 'HH12 AM', 'FMMonth')}')",
            self.pick("initcap(host)", "tags[1]", "length(path)", "replace(host, '_', '-')"),
        )

    def number(self):
        return self.pick(
            *("ms", "ms", "ms", "bytes", "bytes", "price", "status", "bytes / 1024", "ms / 1000"),
            *("bytes / 1024.0", "coalesce(bytes, 0)", "price::numeric", "bytes * 8"),
            *("(meta->>'retries')::int", "CASE WHEN ok THEN 1 ELSE 0 END", "greatest(ms, 100)"),
        )

    def measure(self):
        x, t, digits = self.number(), self.time, self.pick(0, 1, 2)
        plain = f"{self.pick('sum', 'avg', 'avg', 'min', 'max')}({x})"
        errors = self.pick(
            "count(*) FILTER (WHERE status >= 500)",
            "sum(CASE WHEN status >= 500 THEN 1 ELSE 0 END)",
        )
        return self.pick(
            *["count(*)", plain] * 5,
            f"count({self.pick('', 'DISTINCT ')}" + self.pick("host", '"userId"') + ")",
            f"round({plain}::numeric, {digits})",
            f"round({plain})",
            f"coalesce({plain}, 0)",
            f"{plain}::{self.pick('bigint', 'float', 'numeric(20,2)')}",
            f"{plain} / {self.pick('60', '1e6', '1024.0 / 1024')}",
            f"{plain} FILTER (WHERE {self.condition()})",
            f"100.0 * {errors} / count(*)" if self.rng.random() < 0.5 else f"{errors} / 60",
            f"round(100.0 * {errors} / nullif(count(*), 0), {digits})",
            f"{errors}::float / nullif(count(*), 0) * 100",
            f"percentile_{self.pick('cont', 'disc')}({self.pick(0.5, 0.95, 0.99)})"
            f" WITHIN GROUP (ORDER BY {x})",
            self.pick(
                f"max({t})", f"max({t}) - min({t})", f"extract(epoch from max({t}) - min({t}))"
            ),
            self.pick("bool_and(ok)", "avg(ok::int)", "max(host)", "max(ms) - min(ms)"),
            self.pick(
                "string_agg(DISTINCT host, ', ' ORDER BY host)",
                "json_agg(status ORDER BY id)",
                "(array_agg(ms ORDER BY id DESC))[1]",
                "array_agg(DISTINCT status ORDER BY status)",
            ),
            self.pick(
                *("stddev(ms)", f"stddev({x})", "mode() WITHIN GROUP (ORDER BY status)"),
                *("pg_size_pretty(sum(bytes))", "to_char(sum(bytes), 'FM999,999,999,999')"),
                *("round(avg(ms)::numeric, 1) || ' ms'", "corr(ms, bytes)", "variance(ms)"),
            ),
        )

    def measures(self):
        names = ["", "", " AS value", ' AS "Avg (ms)"', " Total"]
        self.rng.shuffle(names)
        return ", ".join(
            one + name for one, name in zip(self.some(self.measure, 2), names, strict=False)
        )

    def direction(self):
        return self.pick("", " DESC", " DESC", " DESC NULLS LAST", " ASC NULLS FIRST")

    def series(self):
        bucket, rest = self.bucket(), f"{self.measures()} FROM {self.source} {self.where()}"
        if self.rng.random() < 0.5:
            keys = self.pick("1", "time", bucket)
            return f'SELECT {bucket} AS "time", {rest} GROUP BY {keys} ORDER BY 1'
        return f'SELECT {bucket} AS "time", {self.dimension()} AS metric, {rest} GROUP BY 1, 2 ORDER BY 1, 2'

    def top(self):
        key, having = self.dimension(), self.pick("", "", " HAVING count(*) > 2")
        order = self.pick("count(*)", "max(ms)", "sum(bytes)", "avg(bytes)") + self.direction()
        return (
            f"SELECT {key}, {self.measures()} FROM {self.source} {self.where()}"
            f" GROUP BY {self.pick('1', key)}{having} ORDER BY {order}, 1 LIMIT {self.pick(3, 10)}"
        )

    def stat(self):
        return f"SELECT {self.measures()} FROM {self.source} {self.where()}"

    def table(self):
        time = self.pick(
            f'{self.time} AS "time"', f'extract(epoch from {self.time}) as "time"', "id"
        )
        columns = [*self.some(self.dimension, 2), *self.some(self.number, 2)]
        columns += self.pick([], [], ["meta", "tags"], ["round(price::numeric, 1)", "ms::int"])
        order = self.pick(self.time, "requests.ms", "requests.bytes", "requests.host")
        limit = self.pick("LIMIT 50", "LIMIT 10 OFFSET 5", "FETCH FIRST 5 ROWS ONLY")
        return (
            f"SELECT {time}, {', '.join(columns)} FROM {self.source} {self.where()}"
            f" ORDER BY {order}{self.direction()}, id {limit}"
        )

    def trend(self):
        value = self.pick("count(*)", "sum(bytes)", "max(ms)", "avg(status)")
        window = self.pick(
            "sum(v) OVER (ORDER BY t)",
            "v - lag(v) OVER (ORDER BY t)",
            "avg(v) OVER (ORDER BY t ROWS BETWEEN 3 PRECEDING AND CURRENT ROW)",
            "100.0 * v / nullif(sum(v) OVER (), 0)",
            "rank() OVER (ORDER BY v DESC)",
            "(v - lag(v, 1) OVER (ORDER BY t)) / nullif(lag(v, 1) OVER (ORDER BY t), 0)::float",
        )
        inner = f"SELECT {self.bucket()} AS t, {value} AS v FROM requests {self.where()} GROUP BY 1"
        return self.pick(
            f"WITH b AS ({inner}) SELECT t AS time, {window} FROM b ORDER BY 1",
            f"SELECT t, v, {window} AS trend FROM ({inner}) AS virtual_table ORDER BY t",
        )

    def joined(self):
        join, self.time = self.pick("JOIN", "LEFT JOIN", "FULL JOIN"), f"r.{self.time}"
        return (
            f"SELECT h.region, {self.measures()}, max(h.cores) FROM requests r {join} hosts h"
            f" USING (host) {self.where()} GROUP BY h.region ORDER BY h.region{self.direction()}"
        )

    def gaps(self):
        (start, end), unit = self.ends(), self.pick("hour", "day")
        steps = f"generate_series(date_trunc('{unit}', {start}::timestamptz), {end}, '1 {unit}')"
        source = self.pick(f"{steps} AS g(t)", f"(SELECT {steps} AS t) g")
        return (
            f"SELECT g.t AS time, count(r.id), coalesce(sum({self.number()}), 0) FROM {source}"
            f" LEFT JOIN requests r ON date_trunc('{unit}', r.{self.time}) = g.t GROUP BY 1 ORDER BY 1"
        )

    def variable(self):
        return f"SELECT DISTINCT {self.dimension()} FROM {self.source} ORDER BY 1{self.direction()}"

    def histogram(self):
        key = self.pick(
            *("width_bucket(ms, 0, 2000, 10)", "floor(ms / 250) * 250", "round(price / 10) * 10"),
            *("floor(bytes / 1000.0) * 1000.0", "ceil(price)", "floor(log(ms + 1))"),
        )
        share = self.pick("", ", round(100.0 * count(*) / sum(count(*)) OVER (), 1) AS share")
        return f"SELECT {key}, count(*){share} FROM requests {self.where()} GROUP BY 1 ORDER BY 1"

    def others(self):
        t, where = self.time, self.where()
        return self.pick(
            f"SELECT DISTINCT ON (host) host, {t}, ms FROM requests {where} ORDER BY host, {t} DESC",
            f"SELECT host, id FROM (SELECT *, row_number() OVER (PARTITION BY host ORDER BY {t} DESC)"
            f" AS n FROM requests {where}) x WHERE n <= 2 ORDER BY 1, 2",
            f"SELECT 'all' AS metric, count(*) FROM requests {where} UNION ALL"
            f" SELECT 'mean', avg(bytes) FROM requests {where} ORDER BY 1",
            f"SELECT tag, count(*) FROM requests, unnest(tags) AS tag {where} GROUP BY 1 ORDER BY 1",
            f"SELECT json_agg(x ORDER BY id) FROM (SELECT id, {t}, host, ms FROM requests {where}) x",
            "SELECT h.host FROM hosts h WHERE NOT EXISTS"
            f" (SELECT 1 FROM requests r {where} AND r.host = h.host) ORDER BY 1",
            f"SELECT {t}, {t} - lag({t}) OVER (ORDER BY id) AS gap FROM requests {where} ORDER BY id",
            f"SELECT status, count(*) FROM requests {where} GROUP BY ROLLUP (status) ORDER BY 1",
        )

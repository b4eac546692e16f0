"""Forms that analysts and their tools write, and that the generator does not."""

import pytest

from tests.views.against_duckdb import Run
from tests.views.shop import fill, rows, shop

DAY = "date '2024-01-01' + {}::integer"
PARTS = "string_split(word || ',a,' || repeat('b,', x1.id), ',')"
QUERIES = {
    "a limit without an order": "select n, word from t1 x1 limit 1000",
    "one of several equal rows": "select id, (select x2.id from t2 x2 where x2.id = x1.id limit 1) from t1 x1",
    "fetch": "select id from t1 x1 order by id desc offset 1 rows fetch next 2 rows only",
    "union by name": "select n, word from t1 x1 union all by name select m, id as N from t2 x2",
    "totals without from": "select (select count(*) from t1 x1), (select sum(n) from t2 x2), 'a'",
    "parameters": """with p as (select 1 as least, 'a' as skipped) select id from t1 x1, p
        where n >= p.least and word is distinct from (select skipped from p)""",
    "labels whose own rows show": """with steps as (select 0 as n, 'none' as label union all select 7, 'lost')
        select label, count(x1.id) from steps left join t1 x1 using (n) group by 1 union all select 'end', 0""",
    "months without rows": f"""select d, count(id) from generate_series(date '2023-10-31', date '2024-02-29',
        interval 1 month) g(d) left join s1 x1 on d > {DAY.format("n")} group by d""",
    "a series for each row of a table": "select id, i, j from t1 x1, range(2) r(i), range(3, 1, -1) s(j) where i <> n",
    "the latest row by lateral": """select x1.id, l.m, l.one from t1 x1 left join lateral
        (select m, 1 as one from t2 x2 where x2.id = x1.id order by m desc limit 1) l on true""",
    "totals by lateral": """select x1.id, c, s, e from t1 x1 left join lateral
        (select count(*) as c, sum(m) as s from t2 x2 where x2.id = x1.id) l on true,
        lateral (select c + n as e) k where e is distinct from 3""",
    "earlier rows of the same id": """select x1.id, (select count(*) + coalesce(sum(x3.m * x2.m), 0) from t3 x3
        where x3.id = x1.id and (x3.n < x1.n or x1.n is null)) from t1 x1, t2 x2 where x1.id = x2.id""",
    "the latest row before each": """select id, n, (select x2.m + x1.m from t2 x2 where x2.id = x1.id and x2.n <= x1.n
        order by x2.n desc, x2.m limit 1), l.* from t1 x1 left join lateral (select word, count(*) as c
        from t3 x3 where x3.id = x1.id and x3.m <> x1.m group by word order by word limit 2) l on c > 0""",
    "exists as a value, with an inequality": """select x2.m, exists (from t3 x3 where x3.id = x1.id and
        x3.n is distinct from x2.n) from t1 x1 left join t2 x2 using (id)""",
    "in with two columns": "select id, n from t1 x1 where (id, n) in (select id, max(n) from t1 x2 group by id)",
    "any": "select id from t1 x1 where n = any (select m from t2 x2) or m = any(array[1, null])",
    "all": "select id, n from t1 x1 where n >= all (select m from t2 x2 where id > 0)",
    "any and all as values": """select n, n < any (select m from t2 x2), n <> all (select m from t2 x3),
        n > all (select m from t3 x4 where x4.id = x1.id) from t1 x1""",
    "all pairs of two groupings": """select * from (select distinct word from t1 x1),
        (select n, count(*) from t2 x2 group by n)""",
    "a range of days": f"""select d, count(distinct id) from (select distinct {DAY.format("n")} as d from t1 x1)
        join t2 x2 on {DAY.format("m")} between d - 1 and d group by d""",
    "the last days": f"""select {DAY.format("n")} as d, sum(count(*)) over (order by d range interval 1 day preceding),
        count(*) over (order by d) from t1 x1 group by d""",
    "ranges in a partition": """select id, n, sum(m) over (partition by word order by n desc range 1 preceding),
        max(m) over (partition by word order by n desc range between 2 preceding and 1 following) from t1 x1""",
    "a series without from": """select k, count(id) from (select unnest(generate_series(0, 3)) - 1 as k)
        left join t1 x1 on n = k group by k""",
    "first, last and list over no rows": """select first(word order by n, word), last(m order by m),
        array_to_string(list(word order by word desc) filter (where n > 0), '/') from t1 x1 where id > 0""",
    "the most frequent value": """select id, mode(n) from (select id, n from t1 x1 union all select id, 9 from t1 x2,
        range(2)) group by id""",
    "any_value under OVER": """select n, lag(any_value(nullif(n, 1))) over w, max(any_value(n)) over (),
        lag(any_value(nullif(n, 1)) ignore nulls) over w from t1 x1 group by n window w as (order by n)""",
    "unnest in a select list": f"select id, unnest({PARTS}) from t1 x1",
    "unnest of a stream": f"select id, trim(unnest({PARTS})) from s1 x1 where n > 0",
    "unnest in from": f"""select part, count(*), min(x2.n) from t1 x1, t2 x2, unnest({PARTS.replace("word", "x1.word")})
        u(part) where x1.id = x2.id and part <> 'b' group by 1""",
    "unnest as a group": f"select unnest({PARTS}) as part, count(*) from t1 x1 group by part",
    "unnest after groups": "select id, count(*), unnest(list(n)) from s1 x1 group by id",
    "copies of unnested rows": """select u from s1 x1 left join t1 x2 using (id),
        unnest([x1.n, x2.n, x1.n]) u""",
    "rows with empty lists": """select id, i, j from t1 x1 left join unnest(range(n)) r(i) on true
        join generate_series(m, 1, -1) s(j) on j <> id""",
    "a pattern that splits": """select regexp_split_to_table(n || ', ' || m, '[, ]+')::int as k,
        rank() over (order by id) from t1 x1 order by all limit 5""",
    "a cast list": "select unnest(string_split(n || ', ' || m, ',')::int[]) + 1 from t1 x1",
    "a calendar from the data": f"""select d, count(id) from generate_series((select min({DAY.format("n")}) from t1 x1),
        (select max({DAY.format("m")}) + 2 from t1 x2), interval 1 day) g(d)
        left join t2 x3 on {DAY.format("n")} <= d group by d""",
    "a calendar up to today": """select d::date, count(id) from generate_series(current_date - 3, current_date,
        '1 day') d left join t1 x1 on seen::date = d group by 1""",
    "a long series": "select i, count(id) from range(102) r(i) left join t1 x1 on n = i group by i",
    "a range for each group": "select n, i from (select distinct n from s1 x1), range(2) r(i)",
    "aggregates in any order": """select id, length(string_agg(word, '--')), len(list(distinct n)),
        approx_count_distinct(m) from t1 x1 group by id""",
    "a pivot": "pivot (select id, word, n from t1 x1) on word in ('a', b) using sum(n) as s, count(*) as c",
    "a pivot in from": """select id, one, "2" from t1 x1 pivot (max(m) for n in (1 as one, 2) group by id)""",
    "subqueries in an inner join": """select x1.id, x2.n from t1 x1 join t2 x2 on x1.id = x2.id
        and x2.n >= (select min(n) from t3 x3) and exists (from t3 x4 where x4.id = x1.id and x4.m <> x2.m)""",
    "subqueries in an outer join": """select x1.id, x2.n from t1 x1 full join t2 x2 on x1.id = x2.id and
        x2.n = (select max(n) from t2 x3 where x3.id = x1.id) and x2.m not in (select m from t3 x4 where id = 0)""",
    "a subquery as the key of a join": """select x1.id, x2.m from t1 x1 join t2 x2
        on x2.n = (select max(n) from t3 x3 where x3.id = x1.id)""",
    "numbers of json": "select try_cast(doc -> 'a' as int), count(*) from t1 x1 group by 1",
    "a table named map": "select map.id from (from t1 x1) map",
}  # fmt: skip


@pytest.mark.thorough
@pytest.mark.parametrize("sql", QUERIES.values(), ids=QUERIES)
def test_a_query_equals_duckdb_under_changes_and_crashes(sql):
    for run in (Run(seed, sql) for seed in range(20)):
        run.run()
        if run.row_count:
            return
    pytest.fail("the view never had a row")


def result(sql):
    app = shop()
    view = app.view("view", sql)
    with app.test() as t:
        fill(t)
        return rows(view)


def test_a_column_may_have_its_schema_before_it():
    qualified = 'select "main"."orders"."total" from main.orders where shop.orders.total > 0'
    assert result(qualified) == result("select total from orders where total > 0") != []


def test_a_limit_without_an_order_keeps_so_many_of_the_rows():
    some, every = result("select _key from orders limit 2"), result("select _key from orders")
    assert len(some) == 2 < len(every)
    assert all(one in every for one in some)

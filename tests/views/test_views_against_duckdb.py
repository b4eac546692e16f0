import pytest

from tests.views.against_duckdb import Run, run_seed


@pytest.mark.thorough
@pytest.mark.parametrize("first", range(20, 60, 10))
def test_generated_views_equal_duckdb_under_changes_and_crashes(first):
    outcomes = [run_seed(seed) for seed in range(first, first + 10)]
    assert outcomes.count("rows") > 3


@pytest.mark.thorough
@pytest.mark.parametrize(
    "sql",
    [
        pytest.param(
            """select x1.word from t1 x1, t2 x2, t3 x3 where x1.id = x3.id and x2.id = x3.id and x3.n = (
            select min(x4.n) from t3 x4, t2 x5 where x1.id = x4.id and x5.id = x4.id)""",
            id="a correlated minimum over a join, and commas out of order",
        ),
        pytest.param(
            """select word from t1 x1 where id in (select id from t2 x2 where n in (select m from t3 x3)
            and m >= (select 0.5 * sum(n) from s1 x4 where x4.id = x2.id))""",
            id="subqueries within a subquery",
        ),
        pytest.param(
            """select 100.00 * sum(case when x1.n > 0 then 1 else 0 end) / count(*) as share from t1 x1, t2 x2
            where (x1.id = x2.id and x1.n = 1) or (x2.m > 0 and x1.id = x2.id) having count(*) > 0""",
            id="an equality in each branch of OR",
        ),
        pytest.param(
            """select id, (select count(*) from t2 x2 where x2.id = x1.id) as n from t1 x1 group by id
            having max(m) in (select id from t3 x3) and id not in (select id + 1 from s1 x4 where n = 3)""",
            id="subqueries after GROUP BY",
        ),
        pytest.param(
            """select n, count(*) as c from (select x1.id, count(x2.m) from t1 x1 left outer join
            (t2 x2 join t3 x3 using (id)) on x1.id = x2.id and x3.word <> 'a' group by 1) as t (id, n)
            group by n order by c desc, n""",
            id="nested joins and named columns",
        ),
        pytest.param(
            """select n, x1.n, x2.n, x2.word from t1 x1
            full join t2 x2 using (n, word) right join t3 x3 using (n)""",
            id="USING in outer joins",
        ),
        pytest.param(
            "select id from t1 x1 where id not in (select n from t2 x2 where n is not null)",
            id="NOT IN without NULL",
        ),
        pytest.param(
            """select id, id not in (select distinct n + 1 from t2 x2
            where id > 0 and n + 1 is not null) from t1 x1""",
            id="NOT IN without NULL, as a value",
        ),
        pytest.param(
            """select id, n, count(*) as c, id not in (select id + 1 from t2 x2 where n = 1) as f,
            sum(count(*)) over (partition by grouping(id, n), id) as s, max(id) over (partition by n) as m
            from t1 x1 group by grouping sets (rollup (id, (n, m)), n, ())""",
            id="keys that only a grouping set makes NULL",
        ),
        pytest.param(
            """select n > (select avg(m) from t2 x2) as k, count(*) as c,
            sum(m + (select count(*) from t3 x3)) as s from t1 x1 group by 1""",
            id="a subquery in a group",
        ),
        pytest.param(
            """select n from t1 x1 union select n from t2 x2 intersect select m from t3 x3
            except select 0 from s1 x4 order by 1 nulls first limit 2""",
            id="INTERSECT binds first",
        ),
        pytest.param(
            """with v(id, size) as (values (0, 'low'), (1, 'mid'), (1, 'high'))
            select x1.n, size from t1 x1, t2 x2, v where x1.id = x2.id and x2.n = v.id
            and exists (from v where v.id = x1.id) and exists (from t3 x3 where id = x1.id limit 1)""",
            id="VALUES in WITH, with a key twice",
        ),
        pytest.param(
            """select id from t1 x1 where n not in (from (values (1), (3)))
            and m not in (select n from t2 x2 order by 1 limit 1)""",
            id="NOT IN of a few rows",
        ),
        pytest.param(
            """select id, n, count(m) over (w order by n rows between unbounded preceding and unbounded following) as c
            from t1 x1 window v as (partition by id / 0), w as (v) qualify row_number() over (w order by n, id) < 3""",
            id="named windows, over NaN",
        ),
    ],
)
def test_shapes_that_are_not_generated_equal_duckdb(sql):
    for run in (Run(seed, sql) for seed in range(20)):
        run.run()
        if run.row_count:
            return
    pytest.fail("the view never had a row")

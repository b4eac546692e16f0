"""Error hints that the stages of the SQL view compiler share, so that they never contradict each other."""

from typing import Final

JOIN_ALL_ROWS: Final = "select 1 as k on both sides and join on k, if the rows are few"
JOINS_IN_TIME: Final = (
    "With grace=, an inner or outer join forgets old records if the two event times bound it at both"
    " ends. EXISTS does not: write JOIN with SELECT DISTINCT a.id, a.time, and for NOT EXISTS or ANTI"
    " JOIN write LEFT JOIN ... WHERE b.id IS NULL. A join with a table keeps the stream and loses its"
    " event time: group into windows first, declare the table with app.topic and use ASOF JOIN, or"
    " join in Python with app.join"
)

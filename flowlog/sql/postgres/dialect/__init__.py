"""`--dialect postgres`: a query gets PostgreSQL's answer, or an error that names what is refused.

`statement` is the entry. `parsing` reads the text with SQLGlot, and lists the allowed syntax.
`queries` and `expressions` write DuckDB's SQL for it, and give each expression PostgreSQL's type,
starting from the types that DuckDB has for columns and parameters. `signatures` lists the allowed
functions and operators, and `conversions` the allowed casts. `numbers`, `times`, `patterns`,
`texts` and `literals` have the SQL for those that need more than a line.

The tests compare each entry of the three lists with a real PostgreSQL.
"""

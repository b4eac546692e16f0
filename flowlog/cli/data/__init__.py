"""`flowlog produce`, `consume`, `sql`, `export` and `infer`."""

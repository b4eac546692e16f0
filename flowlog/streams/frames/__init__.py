"""Between typed records and frames of Arrow or Polars. Its modules need pyarrow."""

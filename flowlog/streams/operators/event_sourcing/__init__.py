"""The operator behind `app.aggregate`, and the records of its topics."""

"""The console: a web page that shows a cluster and its apps. It is a client of any Kafka cluster.

`mount` is what an HTTP port serves, and `app` has the routes. `api/` has one module for each
subject, `sampler` what they share, and `static/` the page, which needs no build step.
"""

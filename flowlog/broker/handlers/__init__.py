"""One module per Kafka API, named after it.

A module gives `API_KEY`, `VERSIONS` (lowest and highest advertised) and `handle(request, context)`.
Handlers keep no state; they compose the services of `context`.
"""

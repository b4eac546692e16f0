"""A shop as a whole project: a flowlog app, and a Django service that runs apart from it.

In the folder `examples/shop_project`, after `pip install -e '.[dev]'`:

flowlog dev shop.main:app                # a broker and a worker
gunicorn shop.web.wsgi --threads 8       # the web service
curl localhost:8000/orders/1/place -H 'Idempotency-Key: a' \\
    -d '{"customer": "ada", "product": "tea", "cents": 1200}'
curl localhost:8000/orders/1/pay -H 'Idempotency-Key: b' -d '{}'
curl localhost:8000/customers/ada
"""

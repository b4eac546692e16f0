"""The routes, which send commands to the app and read its tables."""

from __future__ import annotations

from dataclasses import asdict

import msgspec
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from shop.main import customers, hourly_sales, orders
from shop.models import Command, Pay, Place
from shop.settings import WAIT
from shop.web.connection import client
from shop.web.errors import problem


@require_POST
def change_order(request: HttpRequest, order_id: str, kind: type[Command]) -> JsonResponse:
    """Execute the command in the body. A repeated request gets the first one's answer."""
    command_id = request.headers.get("Idempotency-Key")
    if not command_id:
        return problem(400, "the header Idempotency-Key is missing")
    command = msgspec.json.decode(request.body, type=kind)
    outcome = client().execute(orders, order_id, command, id=command_id, timeout=WAIT)
    return JsonResponse(asdict(outcome.state))


@require_GET
def show_order(request: HttpRequest, order_id: str) -> JsonResponse:
    order = client().get(orders, order_id, wait=WAIT)
    return problem(404, "no such order") if order.status == "new" else JsonResponse(asdict(order))


@require_GET
def show_customer(request: HttpRequest, name: str) -> JsonResponse:
    customer = client().get(customers, name, wait=WAIT)
    return problem(404, "no such customer") if customer is None else JsonResponse(asdict(customer))


@require_GET
def show_sales(request: HttpRequest, product: str) -> JsonResponse:
    windows = client().windows(hourly_sales, product, since="-1d", wait=WAIT)
    hours = [{"start": window.start, "cents": window.value} for window in windows]
    return JsonResponse({"hours": hours})


urlpatterns = [
    path("orders/<order_id>", show_order),
    path("orders/<order_id>/place", change_order, {"kind": Place}),
    path("orders/<order_id>/pay", change_order, {"kind": Pay}),
    path("customers/<name>", show_customer),
    path("products/<product>/sales", show_sales),
]

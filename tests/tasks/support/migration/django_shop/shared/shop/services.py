"""The business logic, which does not depend on a task queue."""

from django.db import OperationalError

import partner
from shop.models import Order

TRANSIENT_ERRORS = (partner.UnavailableError, OperationalError)


def process(action, order_id):
    """Have the partner perform an action, and return the partner's reference."""
    return partner.call(action, Order.objects.get(id=order_id).id)


def charge(order_id):
    order = Order.objects.get(id=order_id)
    partner.call("charge", order.id)
    order.status = "paid"
    order.save()
    return order.total


def abort_export(order_id):
    partner.call("abort-export", order_id)


def ship(documents, order_id):
    partner.call("ship", order_id)
    Order.objects.filter(id=order_id).update(status="shipped")
    return documents


def sync_stock(warehouse):
    return partner.call("stock", warehouse)

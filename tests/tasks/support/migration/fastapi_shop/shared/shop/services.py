"""The business logic, which does not depend on a task queue."""

from decimal import Decimal

from sqlalchemy.exc import OperationalError

import partner
from shop.database import Order, Session

TRANSIENT_ERRORS = (partner.UnavailableError, OperationalError)


def process(action: str, order_id: int) -> str:
    """Have the partner perform an action, and return the partner's reference."""
    with Session() as session:
        order = session.get_one(Order, order_id)
    return partner.call(action, order.id)


def charge(order_id: int) -> Decimal:
    with Session.begin() as session:
        order = session.get_one(Order, order_id)
        partner.call("charge", order.id)
        order.status = "paid"
        return order.total


def abort_export(order_id: int) -> None:
    partner.call("abort-export", order_id)


def ship(documents: list[str], order_id: int) -> list[str]:
    partner.call("ship", order_id)
    with Session.begin() as session:
        session.get_one(Order, order_id).status = "shipped"
    return documents


def sync_stock(warehouse: str) -> str:
    return partner.call("stock", warehouse)

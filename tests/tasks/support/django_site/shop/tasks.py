import asyncio
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connection, transaction

from fastcore_client import shared_task
from shop.models import Order


@shared_task
def echo(value: Any) -> Any:
    return value


@shared_task
def cleanup() -> str:
    return "shop"


@shared_task
def fail() -> None:
    raise KeyError("customer")


@shared_task
def query() -> int:
    """Use the database, and return the process id of the connection's backend."""
    assert not connection.queries_log
    connection.force_debug_cursor = True
    Order.objects.count()
    return int(connection.connection.info.backend_pid)


@shared_task
async def query_async() -> int:
    await asyncio.sleep(0)
    return int(await sync_to_async(query.function)())


@shared_task
def leave_transaction_open() -> None:
    transaction.atomic().__enter__()
    Order.objects.create()

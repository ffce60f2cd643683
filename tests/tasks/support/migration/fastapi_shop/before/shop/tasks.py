import os
from decimal import Decimal

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded
from celery.schedules import crontab

from shop import services

app = Celery("shop", broker=os.environ["BROKER_URL"], backend=os.environ["BROKER_URL"])


@app.task
def process(action: str, order_id: int) -> str:
    return services.process(action, order_id)


@app.task(autoretry_for=services.TRANSIENT_ERRORS, max_retries=2, default_retry_delay=0.2)
def charge(order_id: int) -> Decimal:
    return services.charge(order_id)


@app.task(soft_time_limit=2, time_limit=4)
def export(order_id: int) -> str:
    try:
        return services.process("export", order_id)
    except SoftTimeLimitExceeded:
        services.abort_export(order_id)
        raise


@app.task
def ship(documents: list[str], order_id: int) -> list[str]:
    return services.ship(documents, order_id)


@app.task
def sync_stock(warehouse: str) -> str:
    return services.sync_stock(warehouse)


app.conf.timezone = "Europe/Berlin"
app.add_periodic_task(1, sync_stock.s("north"), name="stock")
app.add_periodic_task(crontab(minute=30, hour=4), sync_stock.s("all"), name="nightly")

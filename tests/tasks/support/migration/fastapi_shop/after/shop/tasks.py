import os
from decimal import Decimal

from fastcore_client import App, SoftTimeLimitError
from shop import services

app = App(os.environ["BROKER_URL"], name="shop", defaults={"retry": 0, "track": 86400, "timeout": 86400})


@app.task
def process(action: str, order_id: int) -> str:
    return services.process(action, order_id)


@app.task(retry_for=services.TRANSIENT_ERRORS, retry=2, backoff=0.2)
def charge(order_id: int) -> Decimal:
    return services.charge(order_id)


@app.task(timeout=2)
def export(order_id: int) -> str:
    try:
        return services.process("export", order_id)
    except SoftTimeLimitError:
        services.abort_export(order_id)
        raise


@app.task
def ship(documents: list[str], order_id: int) -> list[str]:
    return services.ship(documents, order_id)


@app.task
def sync_stock(warehouse: str) -> str:
    return services.sync_stock(warehouse)


app.declare_schedule("stock", sync_stock.job("north"), every=1)
app.declare_schedule("nightly", sync_stock.job("all"), cron="30 4 * * *", tz="Europe/Berlin")

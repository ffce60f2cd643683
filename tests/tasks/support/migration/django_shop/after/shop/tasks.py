from fastcore_client import SoftTimeLimitError, shared_task
from shop import services


@shared_task
def process(action, order_id):
    return services.process(action, order_id)


@shared_task(retry_for=services.TRANSIENT_ERRORS, retry=2, backoff=0.2)
def charge(order_id):
    return services.charge(order_id)


@shared_task(timeout=2)
def export(order_id):
    try:
        return services.process("export", order_id)
    except SoftTimeLimitError:
        services.abort_export(order_id)
        raise


@shared_task
def ship(documents, order_id):
    return services.ship(documents, order_id)


@shared_task
def sync_stock(warehouse):
    return services.sync_stock(warehouse)

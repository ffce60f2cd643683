from celery import shared_task
from celery.exceptions import SoftTimeLimitExceeded

from shop import services


@shared_task
def process(action, order_id):
    return services.process(action, order_id)


@shared_task(autoretry_for=services.TRANSIENT_ERRORS, max_retries=2, default_retry_delay=0.2)
def charge(order_id):
    return services.charge(order_id)


@shared_task(soft_time_limit=2, time_limit=4)
def export(order_id):
    try:
        return services.process("export", order_id)
    except SoftTimeLimitExceeded:
        services.abort_export(order_id)
        raise


@shared_task
def ship(documents, order_id):
    return services.ship(documents, order_id)


@shared_task
def sync_stock(warehouse):
    return services.sync_stock(warehouse)

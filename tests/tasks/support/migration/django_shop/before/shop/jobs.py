"""The views' calls to the task queue."""

from celery import chain, group
from celery.result import AsyncResult

from shop import tasks


def confirm(order_id):
    tasks.process.delay_on_commit("confirm", order_id)


def charge(order_id):
    return tasks.charge.delay(order_id).id


def export(order_id):
    return tasks.export.delay(order_id).id


def sync_stock(warehouse):
    return tasks.sync_stock.delay(warehouse).id


def fulfil(order_id):
    step = tasks.process.si
    parcel = chain(step("pack", order_id), step("label", order_id))
    workflow = chain(step("reserve", order_id), group(parcel, step("invoice", order_id)), tasks.ship.s(order_id))
    return workflow.delay().id


def find_job(job_id):
    return AsyncResult(job_id)


def find_workflow(workflow_id):
    return AsyncResult(workflow_id)


def describe(result):
    if not result.ready():
        return {"state": result.state}
    try:
        return {"state": result.state, "result": result.get()}
    except Exception as error:
        return {"state": result.state, "error": type(error).__name__}


def cancel(result):
    result.revoke()

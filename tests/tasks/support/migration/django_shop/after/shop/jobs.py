"""The views' calls to the task queue."""

from fastcore_client import JobFailedError, chain, group
from fastcore_client.django import app
from shop import tasks


def confirm(order_id):
    tasks.process.enqueue("confirm", order_id)


def charge(order_id):
    return tasks.charge.enqueue(order_id).id


def export(order_id):
    return tasks.export.enqueue(order_id).id


def sync_stock(warehouse):
    return tasks.sync_stock.enqueue(warehouse).id


def fulfil(order_id):
    step = tasks.process.options(takes_result=False).job
    parcel = chain(step("pack", order_id), step("label", order_id))
    workflow = chain(step("reserve", order_id), group(parcel, step("invoice", order_id)), tasks.ship.job(order_id))
    return workflow.enqueue().id


def find_job(job_id):
    return app.handle(job_id)


def find_workflow(workflow_id):
    return app.workflow(workflow_id)


def describe(handle):
    try:
        result = handle.get(timeout=0)
    except TimeoutError:
        return {"state": handle.state}
    except JobFailedError as error:
        return {"state": handle.state, "error": error.errtype}
    return {"state": "success", "result": result}


def cancel(handle):
    handle.cancel()

"""The endpoints' calls to the task queue."""

from contextlib import asynccontextmanager

from fastcore_client import JobFailedError, chain, group
from shop import tasks


@asynccontextmanager
async def commit_and_confirm(session, order_id):
    await tasks.process.aenqueue_with(session, "confirm", order_id)
    yield
    await session.commit()


async def charge(order_id):
    return (await tasks.charge.aenqueue(order_id)).id


async def export(order_id):
    return (await tasks.export.aenqueue(order_id)).id


async def sync_stock(warehouse):
    return (await tasks.sync_stock.aenqueue(warehouse)).id


async def fulfil(order_id):
    step = tasks.process.options(takes_result=False).job
    parcel = chain(step("pack", order_id), step("label", order_id))
    workflow = chain(step("reserve", order_id), group(parcel, step("invoice", order_id)), tasks.ship.job(order_id))
    return (await workflow.aenqueue()).id


def find_job(job_id):
    return tasks.app.handle(job_id)


def find_workflow(workflow_id):
    return tasks.app.workflow(workflow_id)


async def describe(handle):
    try:
        result = await handle.aget(timeout=0)
    except TimeoutError:
        return {"state": await handle.astate()}
    except JobFailedError as error:
        return {"state": await handle.astate(), "error": error.errtype}
    return {"state": "success", "result": result}


async def cancel(handle):
    await handle.acancel()

"""The endpoints' calls to the task queue. Celery's calls block, so they run in threads."""

from contextlib import asynccontextmanager

from celery import chain, group
from fastapi.concurrency import run_in_threadpool

from shop import tasks


@asynccontextmanager
async def commit_and_confirm(session, order_id):
    yield
    await session.commit()
    await run_in_threadpool(tasks.process.delay, "confirm", order_id)


async def charge(order_id):
    return (await run_in_threadpool(tasks.charge.delay, order_id)).id


async def export(order_id):
    return (await run_in_threadpool(tasks.export.delay, order_id)).id


async def sync_stock(warehouse):
    return (await run_in_threadpool(tasks.sync_stock.delay, warehouse)).id


async def fulfil(order_id):
    step = tasks.process.si
    parcel = chain(step("pack", order_id), step("label", order_id))
    workflow = chain(step("reserve", order_id), group(parcel, step("invoice", order_id)), tasks.ship.s(order_id))
    return (await run_in_threadpool(workflow.delay)).id


def find_job(job_id):
    return job_id


def find_workflow(workflow_id):
    return workflow_id


async def describe(task_id):
    meta = await run_in_threadpool(lambda: tasks.app.backend.get_task_meta(task_id))
    state, result = meta["status"], meta["result"]
    if state in ("FAILURE", "REVOKED"):
        return {"state": state, "error": type(result).__name__}
    return {"state": state, "result": result} if state == "SUCCESS" else {"state": state}


async def cancel(task_id):
    await run_in_threadpool(tasks.app.control.revoke, task_id)

from decimal import Decimal
from typing import Annotated, Any, Literal

from fastapi import Body, FastAPI
from fastapi.concurrency import run_in_threadpool

import partner
from shop import jobs
from shop.database import AsyncSession, Order

api = FastAPI()


@api.post("/orders")
async def create_order(total: Annotated[Decimal, Body(embed=True)]) -> dict[str, Any]:
    async with AsyncSession() as session:
        session.add(order := Order(total=total))
        await session.flush()
        try:
            async with jobs.commit_and_confirm(session, order.id):
                await run_in_threadpool(partner.call, "screen", str(total))
        except partner.UnavailableError:
            return {"id": order.id, "status": "rolled back"}
        return {"id": order.id, "status": order.status}


@api.get("/orders/{order_id}")
async def show_order(order_id: int) -> dict[str, str]:
    async with AsyncSession() as session:
        return {"status": (await session.get_one(Order, order_id)).status}


@api.post("/orders/{order_id}/{action}")
async def start_job(order_id: int, action: Literal["charge", "export", "fulfil"]) -> dict[str, str]:
    start = {"charge": jobs.charge, "export": jobs.export, "fulfil": jobs.fulfil}[action]
    return {"id": await start(order_id)}


@api.post("/stock/{warehouse}")
async def sync_stock(warehouse: str) -> dict[str, str]:
    return {"id": await jobs.sync_stock(warehouse)}


@api.get("/jobs/{job_id}")
async def show_job(job_id: str) -> dict[str, Any]:
    return await jobs.describe(jobs.find_job(job_id))


@api.get("/workflows/{workflow_id}")
async def show_workflow(workflow_id: str) -> dict[str, Any]:
    return await jobs.describe(jobs.find_workflow(workflow_id))


@api.delete("/workflows/{workflow_id}")
async def cancel_workflow(workflow_id: str) -> dict[str, Any]:
    await jobs.cancel(jobs.find_workflow(workflow_id))
    return await show_workflow(workflow_id)

"""Views that enqueue a job, and fail afterwards if the query has `fail`."""

from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path
from shop.tasks import echo

from fastcore_client import shared_task


@shared_task
def defined_beside_views() -> None:
    """Exist only in processes that have imported the URLconf."""


def sync_view(request: HttpRequest) -> HttpResponse:
    handle = echo.enqueue("from a view")
    if "fail" in request.GET:
        raise RuntimeError("the view failed")
    return HttpResponse(handle.state)


@transaction.non_atomic_requests
async def async_view(request: HttpRequest) -> HttpResponse:
    handle = await echo.aenqueue("from a view")
    return HttpResponse(await handle.astate())


urlpatterns = [path("sync", sync_view), path("async", async_view)]

import json
from decimal import Decimal

from django.db import transaction
from django.http import JsonResponse
from django.shortcuts import get_object_or_404

import partner
from shop import jobs
from shop.models import Order


def create_order(request):
    try:
        with transaction.atomic():
            order = Order.objects.create(total=Decimal(json.loads(request.body)["total"]))
            jobs.confirm(order.id)
            partner.call("screen", str(order.total))
    except partner.UnavailableError:
        return JsonResponse({"id": order.id, "status": "rolled back"})
    return JsonResponse({"id": order.id, "status": order.status})


def show_order(request, order_id):
    return JsonResponse({"status": get_object_or_404(Order, id=order_id).status})


def start_job(request, order_id, action):
    start = {"charge": jobs.charge, "export": jobs.export, "fulfil": jobs.fulfil}[action]
    return JsonResponse({"id": start(order_id)})


def sync_stock(request, warehouse):
    return JsonResponse({"id": jobs.sync_stock(warehouse)})


def job(request, job_id):
    return JsonResponse(jobs.describe(jobs.find_job(job_id)))


def workflow(request, workflow_id):
    found = jobs.find_workflow(workflow_id)
    if request.method == "DELETE":
        jobs.cancel(found)
    return JsonResponse(jobs.describe(found))

"""The application of deploy/compose/example/orders.py, as it is written for Celery, Redis and Centrifugo."""

import json
import os
import time
import urllib.parse
import urllib.request

import falcon
import jwt
import redis
import urllib3
from celery import Celery

DAY = 86_400
REDIS_URL = os.environ["REDIS_URL"]
PUBLISH_URL = f"{os.environ['CENTRIFUGO_URL']}/api/publish"
BATCH_URL = f"{os.environ['CENTRIFUGO_URL']}/api/batch"
PUBLISH_HEADERS = {"X-API-Key": os.environ["CENTRIFUGO_API_KEY"], "Content-Type": "application/json"}

store = redis.Redis.from_url(REDIS_URL, decode_responses=True, socket_timeout=5)
stream_connections = urllib3.PoolManager(headers=PUBLISH_HEADERS, timeout=5)
jobs = Celery("orders", broker=REDIS_URL, backend=REDIS_URL)
# Late acknowledgements make Celery run a job at least once, as fastcore does.
jobs.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, task_ignore_result=True)


@jobs.task(name="ship")  # type: ignore[untyped-decorator]
def ship(number: int) -> None:
    body = {"channel": "orders", "data": number, "idempotency_key": f"shipped-{number}"}
    request = urllib.request.Request(PUBLISH_URL, json.dumps(body).encode(), PUBLISH_HEADERS)  # noqa: S310
    with urllib.request.urlopen(request, timeout=5) as response:  # noqa: S310
        json.load(response)
    store.set(f"order:{number}", "shipped", xx=True, keepttl=True)


@jobs.task(name="write_invoice", ignore_result=False)  # type: ignore[untyped-decorator]
def write_invoice(number: int) -> None:
    """Publish the lines with one request, because fastcore's job also sends them together."""
    lines = f"Invoice {number}", "One fine product", "Thank you"
    commands = [{"publish": {"channel": f"invoice-{number}", "data": line}} for line in lines]
    stream_connections.request("POST", BATCH_URL, body=json.dumps({"commands": commands}).encode())


def sign(**claims: object) -> str:
    key = jwt.Key.load(os.environ["CENTRIFUGO_TOKEN_SECRET"], "HS256")
    return jwt.encode({"sub": "visitor", "exp": int(time.time()) + DAY, **claims}, key)


class Order:
    def on_put(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        store.set(f"order:{number}", "received", nx=True, ex=DAY)
        ship.apply_async((number,), task_id=f"order-{number}")
        resp.status = falcon.HTTP_202

    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        state = store.get(f"order:{number}")
        if state is None:
            raise falcon.HTTPNotFound
        resp.media = {"state": state}


class Invoice:
    def on_put(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        write_invoice.apply_async((number,), task_id=f"invoice-{number}")
        resp.status = falcon.HTTP_202

    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        """Let nginx connect the reader to Centrifugo, which sends the channel's history and then its publications."""
        channel = f"invoice-{number}"
        connect = {"token": sign(channels=[channel]), "subs": {channel: {"recover": True}}}
        query = urllib.parse.urlencode({"cf_connect": json.dumps(connect)})
        resp.set_header("X-Accel-Redirect", f"/connection/uni_sse?{query}")


class Product:
    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        resp.cache_control = ["public", "max-age=3600"]
        resp.media = {"number": number, "description": "A fine product. " * 1000}


class Token:
    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {"token": sign()}


application = falcon.App()
application.add_route("/orders/{number:int}", Order())
application.add_route("/invoices/{number:int}", Invoice())
application.add_route("/products/{number:int}", Product())
application.add_route("/token", Token())

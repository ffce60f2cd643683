"""An example application that uses all four services. Replace it with your own.

An order is stored in the key-value store, a job ships it, and the real-time server announces that to subscribers.
Another job streams an invoice while it writes it.
There is no login, so any client that reaches the gateway can place and read orders.
"""

import json
import logging
import os
import time
import urllib.request

import falcon
import jwt
import redis

from fastcore_client import App, Exponential, UnavailableError, current

DAY = 86_400
log = logging.getLogger(__name__)
store = redis.Redis.from_url(os.environ["FASTCORE_KV_URL"], decode_responses=True, socket_timeout=5)
jobs = App()  # It reads FASTCORE_TASKS_URL.


@jobs.task(retry=50, backoff=Exponential(first=0.5, cap=30), dedupe_for=600)
def ship(number: int) -> None:
    """Ship an order. A job can run more than once, so each step is safe to repeat."""
    publish("orders", number, key=f"shipped-{number}")
    store.set(f"order:{number}", "shipped", xx=True, keepttl=True)
    log.info("shipped order %d", number)


@jobs.task(track=True)
def write_invoice(number: int) -> None:
    for line in (f"Invoice {number}", "One fine product", "Thank you"):
        current().stream.write(line)


def publish(channel: str, data: object, key: str) -> None:
    request = urllib.request.Request(  # noqa: S310
        f"{os.environ['FASTCORE_REALTIME_URL']}/api/publish",
        json.dumps({"channel": channel, "data": data, "idempotency_key": key}).encode(),
        {"X-API-Key": os.environ["FASTCORE_REALTIME_API_KEY"], "Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=5) as response:  # noqa: S310
        if error := json.load(response).get("error"):
            raise RuntimeError(f"publishing to {channel} failed: {error}")


class Order:
    def on_put(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        """Place an order. A client that gets no response, or an error, can repeat the request for ten minutes."""
        store.set(f"order:{number}", "received", nx=True, ex=DAY)
        ship.options(id=f"order-{number}").enqueue(number)
        resp.status = falcon.HTTP_202

    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        if (state := store.get(f"order:{number}")) is None:
            raise falcon.HTTPNotFound
        resp.media = {"state": state}

    def on_delete(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        store.delete(f"order:{number}")
        resp.status = falcon.HTTP_204


class Invoice:
    def on_put(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        write_invoice.options(id=f"invoice-{number}").enqueue(number)
        resp.status = falcon.HTTP_202

    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        """Stream the job's lines as server-sent events. A real application checks the user's access first."""
        from fastcore_client.realtime.falcon import stream_response  # The rest also runs on an older client.

        stream_response(resp, f"invoice-{number}")


class Product:
    def on_get(self, req: falcon.Request, resp: falcon.Response, number: int) -> None:
        """Describe a product. The gateway caches the response."""
        resp.cache_control = ["public", "max-age=3600"]
        resp.media = {"number": number, "description": "A fine product. " * 1000}


class Token:
    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Issue a connection token for the real-time server."""
        claims = {"sub": "visitor", "exp": int(time.time()) + DAY}
        key = jwt.Key.load(os.environ["FASTCORE_REALTIME_TOKEN_SECRET"], "HS256")
        resp.media = {"token": jwt.encode(claims, key)}


class Health:
    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.status = falcon.HTTP_204


def unavailable(req: falcon.Request, resp: falcon.Response, error: Exception, params: object) -> None:
    log.warning("%s %s failed: %s", req.method, req.path, error)
    raise falcon.HTTPServiceUnavailable(retry_after=1)


application = falcon.App()
application.add_route("/orders/{number:int}", Order())
application.add_route("/invoices/{number:int}", Invoice())
application.add_route("/products/{number:int}", Product())
application.add_route("/token", Token())
application.add_route("/healthz", Health())
application.add_error_handler((redis.RedisError, UnavailableError), unavailable)

"""An App that initializes Sentry with its defaults. $SENTRY_DSN names the server."""

import os
import time

import sentry_sdk

from fastcore_client import App, Fixed, Retry, current

sentry_sdk.init()
app = App()


@app.task(retry=2, backoff=Fixed(delay=0))
def broken() -> None:
    if current().attempt == 1:
        raise Retry
    sentry_sdk.set_tag(f"attempt {current().attempt}", sentry_sdk.VERSION[0])
    raise KeyError("customer")


@app.task(retry=0)
async def broken_async() -> None:
    raise ValueError("price")


@app.task(retry=0)
def crash() -> None:
    if current().job.failure is None:
        os._exit(3)


@app.task(retry=0)
async def block() -> None:
    time.sleep(600)

"""An App that the project creates itself."""

import os

from fastcore_client import App
from shop.models import Order

app = App(os.environ["SITE_BROKER"])


@app.task(track=True, retry=0)
def count() -> int:
    return int(Order.objects.count())

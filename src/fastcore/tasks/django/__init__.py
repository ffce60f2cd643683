"""Another name for `fastcore_client.django`."""

from fastcore_client.django import app, enqueue_mode

__all__ = ["app", "enqueue_mode"]

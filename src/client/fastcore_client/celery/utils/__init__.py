"""The helpers that projects import from `celery.utils`."""

from fastcore_client.celery.utils import log, time
from fastcore_client.job import new_jid as uuid

__all__ = ["log", "time", "uuid"]

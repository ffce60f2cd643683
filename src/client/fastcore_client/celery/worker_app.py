"""Presents a Celery application to our worker."""

import os
from typing import Any

from celery.backends.rpc import RPCBackend

from fastcore_client._compat import celery as internals
from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._shared.urls import mask_url
from fastcore_client.app import App
from fastcore_client.celery import SCHEMES
from fastcore_client.celery.brokers import client_of
from fastcore_client.celery.errors import NO_RPC_BACKEND, UnsupportedError, check_strategy
from fastcore_client.celery.executor import CeleryExecutor
from fastcore_client.celery.lifecycle import CeleryLifecycle, Worker


class CeleryApp(App):
    """Loads a Celery application. `urls` replaces its `broker_url`.

    Raises:
        UnsupportedError: A setting cannot work with our broker. Errors of the application's imports propagate.
    """

    def __init__(self, celery: Any, urls: str | None):
        super().__init__(name=celery.main or "celery")
        self._celery = celery
        worker = Worker(celery)
        if urls:
            _replace_broker_url(urls)
        celery.set_current()
        celery.loader.init_worker()
        internals.set_up_worker(celery, worker.hostname)
        self.broker = client_of(_fastcore_connection(celery))
        if isinstance(celery.backend, RPCBackend):
            raise UnsupportedError(NO_RPC_BACKEND)
        for name, task in celery.tasks.items():
            check_strategy(task)
            if not name.startswith("celery."):
                self.tasks[name] = self.external_task(name)
        self.hooks.executor = CeleryExecutor(self, celery, worker)
        self.hooks.lifecycle = CeleryLifecycle(worker, self.broker.addresses, self.queues)

    def _adopt_shared_tasks(self) -> None:
        """Leave the SDK's shared tasks to the project's own App, because this one runs only Celery's tasks."""

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues of `task_queues`, or else the default queue, as in Celery."""
        return tuple(self._celery.amqp.Queues(self._celery.conf.task_queues))


def _replace_broker_url(urls: str) -> None:
    """Make Celery send to the brokers that the worker fetches from. These variables override its settings."""
    celery_urls = ";".join(f"fastcore+{address.url}" for address in read_addresses(urls))
    for variable in ("CELERY_BROKER_URL", "CELERY_BROKER_READ_URL", "CELERY_BROKER_WRITE_URL"):
        os.environ[variable] = celery_urls


def _fastcore_connection(celery: Any) -> Any:
    """Return the kombu connection from which the application reads. Raises UnsupportedError for another broker."""
    connection = celery.connection_for_read()
    if connection.transport_cls not in SCHEMES:
        url = celery.conf.broker_read_url
        shown = mask_url(url) if isinstance(url, str) else connection.transport_cls
        raise UnsupportedError(f"the Celery application's broker_url must be fastcore://HOST:7419, not {shown}")
    return connection

"""The application and the client that belong to a kombu connection, and requests that outlast an outage."""

import functools
import ssl
from collections.abc import Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import urlsplit

from celery import current_app

from fastcore_client._compat import celery as internals
from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._shared.urls import mask_url
from fastcore_client.celery.errors import UnsupportedError
from fastcore_client.client import Client
from fastcore_client.context import running
from fastcore_client.errors import UnavailableError

T = TypeVar("T")

DEFAULT_DATABASES = ("", "0")
"""The paths of a URL, without slashes, that name Redis's first database or RabbitMQ's default virtual host."""


def client_of(connection: Any) -> Client:
    """Return this process's client for a kombu connection. All connections with the same settings share it.

    The client fails over between the connection's URLs by itself, so it does not matter which one kombu is trying.

    Raises:
        UnsupportedError: A URL is invalid.
    """
    urls = tuple(connection.alt) or (connection.hostname,)
    if not connection.ssl:
        return _client(urls, tls_files=None)
    options = connection.ssl if isinstance(connection.ssl, Mapping) else {}
    # These are the names in `broker_use_ssl` for RabbitMQ. For Redis, they have a prefix.
    files = [options.get(name) or options.get(f"ssl_{name}") for name in ("ca_certs", "certfile", "keyfile")]
    return _client(urls, tuple(files))


@functools.cache
def _client(urls: tuple[str, ...], tls_files: tuple[str | None, ...] | None) -> Client:
    """Create a client. `tls_files` has the paths of the authorities, the certificate and the key, or None for each."""
    try:
        addresses = read_addresses(urls)
    except ValueError as error:
        raise UnsupportedError(f"broker_url is invalid: {error}") from None
    for url, address in zip(urls, addresses, strict=False):
        # Ignoring the name would make projects that it keeps apart take each other's tasks.
        if not address.path and urlsplit(url).path.strip("/") not in DEFAULT_DATABASES:
            raise UnsupportedError(
                f"the broker has no databases or virtual hosts, so {mask_url(url)} must not have a path; keep "
                "projects apart with a broker for each, or with different queues"
            )
    if tls_files is None:
        return Client(addresses)
    authorities, certificate, key = tls_files
    context = ssl.create_default_context(cafile=authorities)
    if certificate:
        context.load_cert_chain(certificate, key)
    return Client([address._replace(tls=context) for address in addresses], tls=context)


def calling_app() -> Any:
    """Return the Celery application that uses the transport, which kombu does not pass on.

    That is usually the current one. But in the other threads of a web server, the current one may be an empty default.
    """
    for app in internals.applications():
        # The setting may also be a list of URLs.
        if app.configured and "fastcore" in str(app.conf.broker_write_url):
            return app
    return current_app


def outlast_outage(request: Callable[[], T]) -> T:
    """Make a request that is safe to repeat. Inside a job, repeat it until a broker answers.

    A task has done its work by the time that it sends its retry or the next step of its chain. Like its outcome, these
    wait for the broker, instead of failing the task.
    """
    while True:
        try:
            return request()
        except UnavailableError:  # The client has already waited for its timeout.
            if running() is None:
                raise

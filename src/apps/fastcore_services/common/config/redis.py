"""The Redis connection settings that all services share. See docs/redis.md."""

import importlib.util
import re
from collections.abc import Iterator
from typing import Annotated, Any
from urllib.parse import SplitResult

from pydantic import AfterValidator, AliasChoices, BeforeValidator, Field, SecretStr

from fastcore_services.common.config.base import Finding, Section, check_url_syntax, short_for, split_url
from fastcore_services.common.config.referenced_files import find_problem


def _check_url(value: SecretStr) -> SecretStr:
    """Return `value` if it is a well-formed Redis URL and the driver is installed. Raises ValueError otherwise."""
    scheme, _, rest = value.get_secret_value().partition("://")
    if scheme not in ("redis", "rediss", "unix") or not rest:
        raise ValueError(
            "the URL must have the form redis://HOST:PORT/0, rediss://USER:PASSWORD@HOST:PORT/0 (TLS) or unix:///PATH"
        )
    split_url(value.get_secret_value())  # This raises ValueError if the URL is malformed.
    if scheme != "unix":
        check_url_syntax(value.get_secret_value())
    if importlib.util.find_spec("redis") is None:
        raise ValueError("the package redis is not installed: pip install 'fastcore-services[redis]'")
    return value


def _split_urls(value: Any) -> Any:
    """Split a comma-separated string of URLs. A comma in a password is not a separator."""
    return re.split(r"\s*,\s*(?=\w+://)", value.strip()) if isinstance(value, str) else value


def _check_count(urls: tuple[SecretStr, ...]) -> tuple[SecretStr, ...]:
    if not 1 <= len(urls) <= 64:
        raise ValueError("must have 1 to 64 URLs")
    return urls


RedisUrls = Annotated[
    tuple[Annotated[SecretStr, AfterValidator(_check_url)], ...],
    BeforeValidator(_split_urls),
    AfterValidator(_check_count),
]


class Sentinel(Section):
    master: Annotated[str, Field(min_length=1)]
    """The name under which the Sentinels monitor the primary."""
    username: str | None = None
    """The user name for the Sentinels themselves."""
    password: SecretStr | None = None
    """The password for the Sentinels themselves. The credentials in `url` are for the primary."""


class RedisConnection(Section):
    url: Annotated[RedisUrls, Field(validation_alias=AliasChoices("url", "urls"))]
    """`redis://HOST:PORT/0`, `rediss://USER:PASSWORD@HOST:PORT/0` (TLS, verified) or `unix:///PATH`, for Redis 6.2 or
    newer. With `sentinel`, list the Sentinels; with `cluster`, list any number of nodes. Also accepted as `urls`.
    """
    sentinel: Annotated[Sentinel, short_for("master")] | None = None
    """Find the primary through Redis Sentinel. A string is short for `master`."""
    cluster: bool = False
    """Treat the URLs as seed nodes of a Redis Cluster (version 7 or newer)."""
    ca_file: str | None = None
    """With `rediss`: PEM file with CAs to trust in addition to the system's trust store."""
    certificate: str | None = None
    """With `rediss`: PEM file with the client certificate."""
    key: str | None = None
    """PEM file with the private key of `certificate`, unless that file includes it."""
    prefix: Annotated[str, Field(min_length=1, max_length=64, pattern="^[^{}]*$")] = "fastcore"
    """Prefix of all Redis keys and Pub/Sub channels. Nodes share state only if they use the same prefix."""
    detect_rollbacks: bool = True
    """Assume that Redis has lost writes after a restart, a failover or a slot migration. It needs the `INFO` command.
    Turn it off only if Redis never loses an acknowledged write, as with `appendfsync always` and no failover to
    replicas; otherwise lost publications, purges and revocations can go unnoticed."""


def _selects_nonzero_database(url: SplitResult) -> bool:
    """Return whether the path of a Redis URL, or its parameter `db`, names another database than 0."""
    return bool(url.path.lstrip("/0") or re.search(r"\bdb=0*[1-9]", url.query))


def check_connection(settings: RedisConnection) -> Iterator[Finding]:
    """Yield (setting path, error message) for each invalid combination in the `redis` section."""
    urls = [split_url(url.get_secret_value()) for url in settings.url]
    if settings.sentinel and settings.cluster:
        yield ("redis", "cluster"), "cluster cannot be combined with sentinel"
    if settings.sentinel or settings.cluster:
        # The path is the database number. It is stripped so that "", "/" and "/0", which all mean 0, are equal.
        other_parts = {(url.scheme, url.username, url.password, url.path.lstrip("/0"), url.query) for url in urls}
        if any(url.scheme == "unix" for url in urls):
            yield ("redis", "url"), "Sentinel and Cluster require redis:// or rediss:// URLs"
        elif len(other_parts) > 1:
            yield ("redis", "url"), "the URLs of Sentinels or cluster nodes must differ only in host and port"
        elif settings.cluster and _selects_nonzero_database(urls[0]):
            yield ("redis", "url"), "the database number must be 0 in a Redis Cluster"
    elif len(urls) > 1:
        yield ("redis", "url"), "several URLs require `sentinel` or `cluster: true`"
    if settings.sentinel and settings.sentinel.username and not settings.sentinel.password:
        yield ("redis", "sentinel", "username"), "username requires password"
    if settings.key and not settings.certificate:
        yield ("redis", "key"), "key requires certificate"
    for name in ("ca_file", "certificate", "key"):
        file = getattr(settings, name)
        if file is None:
            continue
        if any(url.scheme != "rediss" for url in urls):
            yield ("redis", name), f"{name} requires TLS; use rediss:// URLs"
        elif problem := find_problem(file):
            yield ("redis", name), problem

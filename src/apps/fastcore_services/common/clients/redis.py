"""Connects to a standalone Redis, a primary behind Sentinel, or a Redis Cluster, with or without TLS.

Import this module only when Redis is configured, because redis-py is an optional dependency.
"""

import hashlib
import logging
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import gevent
import gevent.event
import gevent.lock
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode
from redis.connection import parse_url
from redis.retry import Retry

from fastcore._compat.redis import Pipelines
from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, RequestReader, pack_many
from fastcore_services.common.config.masking import mask_text
from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore")

# Sentinel is polled because, after a manual failover or a partition, the old primary still accepts writes for a while.
SENTINEL_POLL_SECONDS = 0.25
SENTINEL_TIMEOUT_SECONDS = 0.5
# After these errors, redis-py can send a script call again, with the script's text or to another node.
NOT_EXECUTED = ("NOSCRIPT", "MOVED", "ASK", "TRYAGAIN")

Options = dict[str, Any]
"""Keyword arguments for a redis-py connection pool."""
Command = Sequence[Any]


class RedisUnavailableError(OSError):
    """Redis did not execute a command, or did not reply in time. The message contains no credentials."""


def address(options: Options) -> str:
    """Return the server's address for log messages, without credentials."""
    return str(options.get("path") or f"{options['host']}:{options['port']}")


def _parse(url: str, settings: RedisConnection) -> Options:
    options: Options = {"retry": Retry(NoBackoff(), 0)}
    if not url.startswith("unix:"):
        options |= {"host": "localhost", "port": 26379 if settings.sentinel else 6379}
    if url.startswith("rediss:"):
        options |= {"ssl_ca_certs": settings.ca_file, "ssl_certfile": settings.certificate, "ssl_keyfile": settings.key}
    return options | dict(parse_url(url))  # type: ignore[no-untyped-call]


def _client_options(options: Options, timeout: float) -> Options:
    """Convert pool options to those of redis-py's Sentinel and Cluster clients, which supply the addresses."""
    kept = {name: value for name, value in options.items() if name not in ("host", "port", "db", "connection_class")}
    return kept | _transport(timeout) | {"ssl": options.get("connection_class") is redis.SSLConnection}


def _transport(timeout: float) -> Options:
    return {"socket_timeout": timeout, "socket_connect_timeout": timeout, "protocol": 2, "decode_responses": False}


class Deployment:
    """The configured Redis servers. With Sentinel, it tracks the primary in the background until it is closed.

    Args:
        on_failover: Called when Sentinel reports another primary.
    """

    def __init__(self, settings: RedisConnection, on_failover: Callable[[], object] = bool):
        self.settings = settings
        self._on_failover = on_failover  # The default, `bool`, is a call without effect.
        self.seeds = [_parse(url.get_secret_value(), settings) for url in settings.url]
        self._primary = None if settings.sentinel else self.seeds[0]
        self._has_polled = gevent.event.Event()
        self.sentinel_error = ""
        """Why the last query to the Sentinels failed, or an empty string if it succeeded."""
        self._watcher = background.spawn(self._watch_sentinels) if settings.sentinel else None

    def close(self) -> None:
        if self._watcher is not None:
            self._watcher.kill(block=False)

    def primary(self) -> Options:
        """Return the options of the last known primary. Raises redis.ConnectionError if Sentinel has named none."""
        if self._primary is None:
            self._has_polled.wait()
        if self._primary is None:
            raise redis.ConnectionError(f"no Sentinel has reported a primary: {self.sentinel_error}")
        return self._primary

    def _watch_sentinels(self) -> None:
        """Ask the Sentinels for the primary's address every SENTINEL_POLL_SECONDS. This never returns."""
        settings = self.settings.sentinel
        assert settings is not None
        login = {"username": settings.username, "password": settings.password and settings.password.get_secret_value()}
        addresses = [(seed["host"], seed["port"]) for seed in self.seeds]
        # The URLs differ only in host and port, so the options of the first one apply to all.
        options = _client_options(self.seeds[0], SENTINEL_TIMEOUT_SECONDS) | login
        sentinels = None
        while True:
            try:
                sentinels = sentinels or redis.Sentinel(addresses, sentinel_kwargs=options)
                self._set_primary(*sentinels.discover_master(settings.master))
                self.sentinel_error = ""
            except Exception as error:
                reason = _explain_sentinel_error(error, settings.master)
                if not self.sentinel_error:
                    log.warning("cannot get the address of the Redis primary from Sentinel: %s", reason)
                self.sentinel_error = reason
            self._has_polled.set()
            gevent.sleep(SENTINEL_POLL_SECONDS)

    def _set_primary(self, host: str, port: int) -> None:
        before = self._primary
        self._primary = self.seeds[0] | {"host": host, "port": port}
        if before is not None and before != self._primary:
            log.warning("Sentinel reports a new Redis primary at %s", address(self._primary))
            self._on_failover()


def _explain_sentinel_error(error: Exception, master: str) -> str:
    """Return the message of an error from redis-py's Sentinel client, with the setting that can cause it."""
    reason = re.sub(r"<redis\..*?\)> - ", "", str(error))  # Omit the dump of each client's options.
    if "AuthenticationError" in reason or "NoPermissionError" in reason:
        return f"{reason}; check redis.sentinel.username and redis.sentinel.password"
    if "ResponseError" in reason:
        return f"{reason}; with redis.sentinel, redis.url must list the Sentinels"
    return f"{reason}; a Sentinel in redis.url must monitor a running primary named {master!r} (redis.sentinel.master)"


class Client:
    """Executes pipelines on any kind of deployment. It connects on first use, and again after a failure or failover.

    Args:
        timeout: Seconds to wait for each connection attempt, read and write.
    """

    def __init__(self, deployment: Deployment, timeout: float):
        self._deployment = deployment
        self._timeout = timeout
        self._connecting = gevent.lock.Semaphore()
        self._redis: Any = None
        self._options: Options = {}
        self._has_failed = False
        self._pipelines = Pipelines()

    def execute(self, *commands: Command, deadline: float | None = None, wrong_type: bytes | None = None) -> list[Any]:
        """Execute `commands` in one round trip per server, and return their replies.

        An EVAL command sends its script only if the server has not cached it.

        Args:
            deadline: Limit in seconds for the whole call, including connecting.
            wrong_type: The reply to substitute for a WRONGTYPE error.

        Raises:
            RedisUnavailableError: A command failed. Any of the commands may have been executed.
        """
        return self._call(deadline, _execute, commands, wrong_type)

    def evaluate(self, calls: bytes, count: int, scripts: Mapping[bytes, str]) -> list[Any]:
        """Execute `count` EVALSHA commands in RESP, with one key each. The client's timeout is the deadline.

        This is like `execute`, but several times cheaper, because it bypasses redis-py's pipeline.

        Args:
            scripts: The text of each script, by its `script_hash`.
        """
        return self._call(self._timeout, _evaluate, self._pipelines, calls, count, scripts)

    def probe(self) -> None:
        """Raise RedisUnavailableError unless Redis accepts writes and, in a cluster, every primary replies."""
        self.execute(("SET", f"{self._deployment.settings.prefix}:probe", "", "PX", 1000))
        if self._deployment.settings.cluster:
            self._call(None, lambda client: client.ping(target_nodes=redis.RedisCluster.PRIMARIES))

    def _call(self, deadline: float | None, function: Callable[..., list[Any]], *arguments: object) -> list[Any]:
        """Call `function` with the connected redis-py client and `arguments`."""
        try:
            # With False, the timeout silently leaves the block, and the line after it raises. An ordinary exception
            # would be caught by redis-py's cluster client, which would keep waiting.
            with gevent.Timeout(deadline, False):
                return function(self._connect(), *arguments)
            raise TimeoutError(f"no reply within {deadline} s")
        except Exception as error:
            self._has_failed = True
            raise RedisUnavailableError(mask_text(f"{type(error).__name__}: {error}")) from None

    def _connect(self) -> Any:
        """Return the redis-py client. It is rebuilt after a failure, or when the primary has changed."""
        with self._connecting:
            options = self._deployment.primary()
            if self._has_failed or options != self._options:
                self._reconnect(options)
                self._has_failed = False
                self._options = options
            return self._redis

    def _reconnect(self, options: Options) -> None:
        """Create the redis-py client for `options`. An existing cluster client only reloads its list of nodes."""
        if not self._deployment.settings.cluster:
            # Other greenlets may still use the old client. It closes its connections when it is garbage-collected.
            self._redis = redis.Redis.from_pool(redis.ConnectionPool(**options | _transport(self._timeout)))
            return
        seeds = [(seed["host"], seed["port"]) for seed in self._deployment.seeds]
        if self._redis is None:
            nodes = [ClusterNode(*seed) for seed in seeds]  # type: ignore[no-untyped-call]
            self._redis = redis.RedisCluster(
                startup_nodes=nodes, require_full_coverage=False, **_client_options(options, self._timeout)
            )
        else:
            # Keep the client: it knows the other nodes, which can report a failover even if all seeds are down.
            self._redis.nodes_manager.initialize(additional_startup_nodes_info=seeds)


def _execute(client: Any, commands: Sequence[Command], wrong_type: bytes | None) -> list[Any]:
    """Run `commands` in a pipeline, and raise the first error. If `wrong_type` is given, it replaces WRONGTYPE."""
    replies = _pipeline(client, [_with_script_hash(command) for command in commands])
    # A script is sent by its hash first, and in full only if the server does not know it.
    unknown_scripts = [
        index for index, reply in enumerate(replies) if isinstance(reply, redis.exceptions.NoScriptError)
    ]
    if unknown_scripts:
        retried = _pipeline(client, [commands[index] for index in unknown_scripts])
        for index, reply in zip(unknown_scripts, retried, strict=True):
            replies[index] = reply
    for index, reply in enumerate(replies):
        if isinstance(reply, Exception):
            if wrong_type is None or "WRONGTYPE" not in str(reply):
                raise reply
            replies[index] = wrong_type
    return replies


def script_hash(script: str) -> bytes:
    return hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest().encode()


def _with_script_hash(command: Command) -> Command:
    if command[0] != "EVAL":
        return command
    _, script, *arguments = command
    return "EVALSHA", script_hash(script), *arguments


def _evaluate(client: Any, pipelines: Pipelines, data: bytes, count: int, scripts: Mapping[bytes, str]) -> list[Any]:
    """Send the `count` encoded EVALSHA calls in `data`. Repeat with EVAL those that the server did not execute."""
    if type(client) is redis.Redis:
        replies = pipelines.exchange({client.connection_pool: (data, count)})[client.connection_pool]
    else:
        replies = _exchange_in_cluster(client, pipelines, RequestReader().feed(data))
    if ReplyError not in map(type, replies):
        return replies
    errors = {index: reply for index, reply in enumerate(replies) if isinstance(reply, ReplyError)}
    for error in errors.values():
        if not str(error).startswith(NOT_EXECUTED):
            raise error
    calls = RequestReader().feed(data)
    retries = []
    for index in errors:
        # Each call is EVALSHA, the script's hash, the number of keys, which is 1, and then the key and the arguments.
        _, script_hash, _, *arguments = calls[index]
        retries.append(("EVAL", scripts[script_hash], 1, *arguments))
    for index, reply in zip(errors, _execute(client, retries, wrong_type=None), strict=True):
        replies[index] = reply
    return replies


def _exchange_in_cluster(client: Any, pipelines: Pipelines, calls: list[list[bytes]]) -> list[Any]:
    """Send each script call to the node that has its key, and return the replies in order."""
    # A call is [EVALSHA, hash, number of keys, key, ...].
    nodes = [client.nodes_manager.get_node_from_slot(crc16_slot(call[3])) for call in calls]
    pools = [client.get_redis_connection(node).connection_pool for node in nodes]
    by_pool: dict[Any, list[Any]] = defaultdict(list)
    for pool, call in zip(pools, calls, strict=True):
        by_pool[pool].append(call)
    received = pipelines.exchange({pool: (pack_many(batch), len(batch)) for pool, batch in by_pool.items()})
    replies = {pool: iter(batch) for pool, batch in received.items()}
    return [next(replies[pool]) for pool in pools]


def _pipeline(client: Any, commands: Sequence[Command]) -> list[Any]:
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    return list(pipeline.execute(raise_on_error=False))

"""Publishing to channels, at once or after a database transaction has committed."""

import logging
from collections.abc import Iterable
from typing import Any, TypedDict, Unpack

from fastcore_client._internal.commits import after_commit_op
from fastcore_client._internal.databases import Database
from fastcore_client._internal.operation import Operation, arun, run, step
from fastcore_client.realtime.calls import Call
from fastcore_client.realtime.errors import RealtimeError

log = logging.getLogger("fastcore.realtime")

Channels = str | Iterable[str]


class PublishOptions(TypedDict, total=False):
    event: str | None
    """The name of the server-sent event. Other clients get it as the tag `event`."""
    tags: dict[str, str]
    idempotency_key: str
    skip_history: bool
    delta: bool
    version: int
    version_epoch: str


def publish(channels: Channels, data: Any, **options: Unpack[PublishOptions]) -> None:
    """Send `data`, which may be any JSON value, to the subscribers of one channel or of several.

    Raises:
        RealtimeUnavailableError: It may or may not have been published.
        RealtimeError: No server is configured, or it has refused a channel. The other channels have got the data.
    """
    if call := _prepare(channels, data, options):
        call.send()


async def apublish(channels: Channels, data: Any, **options: Unpack[PublishOptions]) -> None:
    """Do what `publish` does, without blocking the event loop."""
    if call := _prepare(channels, data, options):
        await call.asend()


def publish_on_commit(channels: Channels, data: Any, *, using: Any = None, **options: Unpack[PublishOptions]) -> None:
    """Publish after the current transaction has committed. A rollback publishes nothing.

    Under autocommit, as outside Django's atomic blocks, it publishes now. A failure to publish is logged, and not
    raised, because the transaction has succeeded.

    Args:
        using: A SQLAlchemy session or connection, or the alias of a Django database. The default is Django's default.
    """
    run(_publish_on_commit_op(_prepare(channels, data, options), using))


async def apublish_on_commit(channels: Channels, data: Any, *, using: Any, **options: Unpack[PublishOptions]) -> None:
    """Do what `publish_on_commit` does, for an asynchronous session or connection of SQLAlchemy."""
    await arun(_publish_on_commit_op(_prepare(channels, data, options), using))


def _prepare(channels: Channels, data: Any, options: PublishOptions) -> Call | None:
    """Return the call that publishes `data`, or None if there are no channels."""
    unknown = options.keys() - PublishOptions.__optional_keys__
    if unknown:  # The server would ignore it, as Centrifugo does.
        raise TypeError(f"{min(unknown)!r} is not an option of a publication")
    request: dict[str, Any] = {**options, "data": data}
    event = request.pop("event", None)
    if event is not None:
        request["tags"] = {**options.get("tags", {}), "event": event}
    if isinstance(channels, str):
        return Call("publish", {**request, "channel": channels})
    names = list(channels)
    return Call("broadcast", {**request, "channels": names}) if names else None


def _publish_on_commit_op(call: Call | None, using: Any) -> Operation[None]:
    connection = _find_connection(using)
    if call is not None:
        yield from after_commit_op(connection, lambda: _send_or_log_op(call))


def _send_or_log_op(call: Call) -> Operation[None]:
    try:
        yield from step(call.send, call.asend)
    except RealtimeError:
        log.exception("a publication failed after its transaction had committed")


def _find_connection(using: Any) -> Any:
    """Return the connection or session that `using` stands for. Raises an exception unless it reports its commits."""
    if using is None or isinstance(using, str):
        from django.db import transaction

        from fastcore_client._compat.django import is_autocommit_off, will_commit

        connection = transaction.get_connection(using)
        if not will_commit(connection) and is_autocommit_off(connection):
            raise transaction.TransactionManagementError(
                f"cannot publish on commit, because autocommit is off for the database {connection.alias!r}"
            )
        return connection
    if not hasattr(using, "begin_nested") or Database(using).library != "sqlalchemy":
        raise TypeError(
            f"cannot observe the commits of a {type(using).__name__}: `using` must be a SQLAlchemy session or "
            "connection, or the alias of a Django database"
        )
    return using

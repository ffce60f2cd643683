"""The kombu transport for `fastcore://` URLs. It sends tasks and answers remote commands, but consumes no tasks."""

import threading
from collections import deque
from collections.abc import Callable
from typing import Any, ClassVar

import kombu
from amqp.protocol import queue_declare_ok_t
from kombu import serialization
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from fastcore_client._internal.operation import run
from fastcore_client._shared.broker_address import PORT
from fastcore_client._shared.urls import mask_url
from fastcore_client.celery import remote_control
from fastcore_client.celery.brokers import calling_app, client_of
from fastcore_client.celery.errors import NO_RPC_BACKEND, USE_OUR_WORKER, UnsupportedError, raising_kombu_errors
from fastcore_client.celery.messages import OutgoingMessage
from fastcore_client.celery.publishing import publish
from fastcore_client.celery.queue_gauges import QueueGauges
from fastcore_client.client import Client
from fastcore_client.context import running
from fastcore_client.errors import TasksError, UnavailableError

CONTROL_SUFFIX = ".pidbox"
"""Ends the name of the exchange for remote commands, and the names of their queues."""
REDIS_PRIORITY_OPTIONS = ("priority_steps", "queue_order_strategy")


class _Replies(threading.local):
    """The replies to this thread's last remote command. It is sent on one channel, and its replies read on another."""

    def __init__(self) -> None:
        self.messages: deque[Any] = deque()


_replies = _Replies()


class BrokerUnreachableError(OperationalError):  # type: ignore[misc]
    """No connection could be opened. kombu may try again, because nothing has been sent."""


class Channel(virtual.Channel):  # type: ignore[misc]
    """Uses the base class only to declare and look up bindings, which exist in this process alone."""

    def __init__(self, connection: "Transport", **options: Any):
        super().__init__(connection, **options)
        self._broker = connection.broker
        self.client = QueueGauges(self._broker)
        self._on_reply: Callable[[Any], None] | None = None

    # --- sending ---

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_: Any) -> None:
        """Enqueue a task, or execute a remote command. Events are dropped, because nothing could consume them."""
        headers = message["headers"]
        if "task" in headers and "id" in headers:
            self._send_task(message, exchange, routing_key)
        elif exchange.endswith(CONTROL_SUFFIX):
            self._execute_command(message)
        elif exchange != calling_app().conf.event_exchange:
            raise UnsupportedError(
                f"the message for {routing_key or exchange!r} is not a task of Celery's protocol 2, and a fastcore:// "
                "broker carries nothing else; set task_protocol = 2, and keep other messages on their own broker"
            )

    def _send_task(self, message: dict[str, Any], exchange: str, routing_key: str) -> None:
        properties = message["properties"]
        properties["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        outgoing = OutgoingMessage(
            message["body"], message["content-type"], message["content-encoding"], message["headers"], properties
        )
        with raising_kombu_errors():
            for queue in self._route(exchange, routing_key):
                publish(self._broker, outgoing, queue, self._priority_offset(queue, properties))

    def _route(self, exchange: str, routing_key: str) -> list[str]:
        """Return the queues that receive a message. Raises UnsupportedError if it would be lost."""
        if not exchange:
            return [routing_key]
        # With other brokers, the workers declare the bindings that producers rely on.
        for queue in list(calling_app().amqp.queues.values()):
            sources = [queue.exchange, *(binding.exchange for binding in queue.bindings)]
            if any(source is not None and source.name == exchange for source in sources):
                queue.bind(self).declare()
        kind = self.typeof(exchange)
        if kind.type == "fanout":
            raise UnsupportedError(
                f"a fastcore:// broker cannot broadcast a task through the exchange {exchange!r}; give each worker a "
                "queue of its own, and send the task to each"
            )
        bindings = self.get_table(exchange) if exchange in self.state.exchanges else []
        queues = kind.lookup(bindings, exchange, routing_key, None)
        if not queues:
            raise UnsupportedError(
                f"no queue is bound to the exchange {exchange!r} with the routing key {routing_key!r}; add one to "
                "task_queues, or route the task by its queue"
            )
        return sorted(queues)

    def _priority_offset(self, queue: str, properties: dict[str, Any]) -> int:
        """Return the job's priority above the default. Higher numbers run first on RabbitMQ, and last on Redis."""
        priority = int(properties.get("priority") or 0)
        return priority if queue in self.connection.rabbitmq_priority_queues else -priority

    # --- remote commands ---

    def _execute_command(self, message: dict[str, Any]) -> None:
        """Execute a remote command, and keep its replies for `drain_events`. They use the request's serializer."""
        content_type = message["content-type"]
        request = serialization.loads(message["body"], content_type, message["content-encoding"], [content_type])
        with raising_kombu_errors():
            replies = remote_control.execute(self._broker, request, message["headers"].get("expires") or 0)
        if not request.get("reply_to"):
            return
        _replies.messages.clear()
        for reply in replies:
            _, encoding, body = serialization.dumps(reply, serialization.registry.type_to_name[content_type])
            headers = {"ticket": request["ticket"]}
            received = kombu.Message(body, None, content_type, encoding, headers=headers, channel=self)
            _replies.messages.append(received)

    def basic_consume(self, queue: str, no_ack: bool, callback: Callable[[Any], None], *_: Any, **__: Any) -> None:
        """Receive the replies to remote commands. Raises UnsupportedError for any other queue."""
        if not _is_reply_queue(queue):
            raise UnsupportedError(_why_not_consumable(queue))
        self._on_reply = callback

    def basic_get(self, queue: str, *_: Any, **__: Any) -> None:
        raise UnsupportedError(_why_not_consumable(queue))

    def basic_cancel(self, consumer_tag: str) -> None:
        self._on_reply = None

    def message_to_python(self, raw_message: Any) -> Any:
        return raw_message

    def deliver_reply(self) -> bool:
        """Pass the next reply to this channel's consumer. Return False if there is no reply or no consumer."""
        if self._on_reply is None or not _replies.messages:
            return False
        self._on_reply(_replies.messages.popleft())
        return True

    # --- queues ---

    def prepare_queue_arguments(self, arguments: dict[str, Any] | None, **options: Any) -> dict[str, Any]:
        if options.get("max_priority"):
            return {**(arguments or {}), "x-max-priority": options["max_priority"]}
        return arguments or {}

    def queue_declare(self, queue: str, passive: bool = False, arguments: Any = None, **_: Any) -> Any:
        """Return a queue's name and size. Only a passive declaration asks the broker; a queue needs no creation."""
        transport_options = self.connection.client.transport_options
        is_for_redis = any(name in transport_options for name in REDIS_PRIORITY_OPTIONS)
        if (arguments or {}).get("x-max-priority") and not is_for_redis:
            self.connection.rabbitmq_priority_queues.add(queue)
        return queue_declare_ok_t(queue, self.client.llen(queue) if passive else 0, 0)

    def queue_purge(self, queue: str, **_: Any) -> int:
        """Delete a queue's waiting jobs, and return how many were ready."""
        if queue.split() != [queue] or queue == "*":  # The command would take these for other queues.
            raise UnsupportedError(f"the queue {queue!r} cannot be purged through Celery; use the web console")
        count = self.client.llen(queue)
        with raising_kombu_errors():
            self._broker.call("QUEUE", b"REMOVE " + queue.encode())
        return count

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if not _is_reply_queue(queue) and not if_unused and not if_empty:
            self.queue_purge(queue)


def _is_reply_queue(queue: str) -> bool:
    return ".reply." in queue and queue.endswith(CONTROL_SUFFIX)


def _why_not_consumable(queue: str) -> str:
    return NO_RPC_BACKEND if queue == calling_app().thread_oid else USE_OUR_WORKER


class Transport(virtual.Transport):  # type: ignore[misc]
    """See docs/tasks/celery.md. `client` is the kombu connection."""

    Channel = Channel
    can_parse_url = True
    default_port = PORT
    driver_type = "fastcore"
    driver_name = "fastcore_client"
    connection_errors: ClassVar = (BrokerUnreachableError,)

    def __init__(self, client: Any, **options: Any):
        super().__init__(client, **options)
        self.broker: Client = client_of(client)
        self.rabbitmq_priority_queues: set[str] = set()
        """The queues that were declared with a maximum priority."""

    def establish_connection(self) -> Any:
        """Check that a broker answers, as health checks expect. A running job's requests wait for one instead."""
        if running() is None:
            seconds = self.client.connect_timeout or self.broker.timeout
            try:
                run(self.broker.within_op(seconds, self.broker.track_op("")))
            except (TimeoutError, UnavailableError) as error:
                raise BrokerUnreachableError(f"cannot connect to {self.client.as_uri()}: {error}") from error
            except TasksError as error:
                raise OperationalError(str(error)) from error
        return super().establish_connection()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver one reply to a remote command. All of them are known already, so there is nothing to wait for."""
        if not any(channel.deliver_reply() for channel in self.channels):
            raise TimeoutError

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        url = f"{self.client.uri_prefix}+{uri}" if self.client.uri_prefix else uri
        return url if include_password else mask_url(url)

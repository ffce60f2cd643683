"""Handles the HELLO handshake and dispatches requests to command handlers."""

import logging
from collections.abc import Callable
from typing import Any, TypeVar

from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.core.timestamps import TIME_MAX
from fastcore_services.tasks.data import (
    batching,
    extension_commands,
    faktory_commands,
    listing_commands,
    protocol,
    watch_commands,
)
from fastcore_services.tasks.data.batching import Requests
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.context import CommandContext
from fastcore_services.tasks.data.protocol import OK, BadRequestError, Hello, JsonReader
from fastcore_services.tasks.data.replies import Reply, error_reply
from fastcore_services.tasks.store.interface import JobStore, LocalStore, RejectedError, StoreUnavailableError

log = logging.getLogger("fastcore.tasks")

S = TypeVar("S", bound=JobStore)

# Minimum heartbeat timeout in seconds. It must exceed the 2 seconds for which a worker can block in FETCH.
BEAT_TIMEOUT_MIN = 3.0
BEAT_TIMEOUT_MAX = TIME_MAX // 1000
HANDLERS = {
    **faktory_commands.HANDLERS,
    **extension_commands.HANDLERS,
    **listing_commands.HANDLERS,
    **watch_commands.HANDLERS,
}
# Handlers that combine many requests of the same type, such as PUSH, into one store call. They run in this order.
BATCH_HANDLERS: dict[bytes, Callable[[LocalStore, Requests, int], list[Reply]]] = {
    b"PUSH": batching.push,
    b"ACK": batching.ack,
    b"FETCH": batching.fetch,
}
INTERNAL_ERROR = protocol.error("internal error; see the broker's log")

read_hello = JsonReader(Hello)
read_members = JsonReader(dict[str, Any])


class Dispatcher(CommandContext):
    """Routes requests to command handlers, whose context it is."""

    def execute(self, client: ClientConnection, request: bytes, now: int) -> Reply:
        """Execute one request and return its reply. All errors except StoreUnavailableError become error replies."""
        try:
            return self._dispatch(client, request, now)
        except (BadRequestError, InvalidJobError, RejectedError) as error:
            return error_reply(error)
        except StoreUnavailableError:
            raise
        except Exception:
            log.exception("unexpected error while executing a request")
            return INTERNAL_ERROR

    def execute_batch(
        self, handler: Callable[[S, Requests, int], list[Reply]], store: S, requests: Requests, now: int
    ) -> list[Reply]:
        """Execute several requests for one command, such as PUSH, with its batch `handler`, and return the replies.

        The clients must already be authenticated. May raise StoreUnavailableError.
        """
        self.command_count += len(requests)
        try:
            return handler(store, requests, now)
        except RejectedError as refused:  # The store rejects all requests at once only when the disk is full.
            return [error_reply(refused)] * len(requests)
        except StoreUnavailableError:
            raise
        except Exception:
            log.exception("unexpected error while executing a batch of requests")
            return [INTERNAL_ERROR] * len(requests)

    def _dispatch(self, client: ClientConnection, request: bytes, now: int) -> Reply:
        """Run the handler of the request's command. Until the client is authenticated, only HELLO is accepted."""
        command, _, rest = request.partition(b" ")
        self.command_count += 1
        if request == protocol.TOO_LONG:
            # Disconnect the client: the broker closes an unauthenticated connection once it has sent the reply.
            client.authenticated = False
            reason = "limits.line_bytes" if client.line_bytes == self.server.line_bytes else "before HELLO"
            raise BadRequestError(f"a request must have at most {client.line_bytes} bytes ({reason})")
        if not client.authenticated:
            return self._hello(client, command, rest, now)
        handler = HANDLERS.get(command) or HANDLERS.get(command.upper())  # Most clients already send upper case.
        if handler is None:
            raise BadRequestError(f"unknown command {command[:20].decode('ascii', 'replace')}")
        return handler(self, client, rest, now)

    def _hello(self, client: ClientConnection, command: bytes, rest: bytes, now: int) -> bytes:
        """Handle a connection's first command: check the password, and register the client if it is a worker."""
        if command.upper() != b"HELLO":
            raise BadRequestError("the first command must be HELLO")
        hello = read_hello(rest)
        passwords = self.server.passwords
        client.password = protocol.match_password(hello, passwords, client.salt, client.password_hashes)
        if passwords and client.password is None:
            failed_logins.record("password", client.address)
            raise BadRequestError("wrong password")
        if hello.wid:  # Faktory's Ruby and Go producers send an empty one.
            self._register_worker(client, hello, rest, now)
        client.supports_extensions = hello.fastcore is not None
        client.authenticate()
        if client.connection is not None:
            client.connection.set_deadline(None)  # Cancel the deadline for HELLO.
        return OK

    def _register_worker(self, client: ClientConnection, hello: Hello, rest: bytes, now: int) -> None:
        """Validate a worker's HELLO, whose JSON is `rest`, and requeue its jobs that it says it does not hold."""
        assert hello.wid
        if len(hello.wid) > 255 or "\0" in hello.wid:
            raise BadRequestError(
                "invalid worker id in HELLO: wid must be a string of 1 to 255 characters, without NUL"
            )
        if hello.epoch and hello.holds is None:
            raise BadRequestError(
                "invalid HELLO: the field `epoch` requires the field `holds`, the list of job ids that the "
                "worker currently has"
            )
        if hello.beat_timeout is not None and not BEAT_TIMEOUT_MIN <= hello.beat_timeout <= BEAT_TIMEOUT_MAX:
            raise BadRequestError(f"beat_timeout must be between {BEAT_TIMEOUT_MIN:g} and {BEAT_TIMEOUT_MAX} seconds")
        timeout = None if hello.beat_timeout is None else int(hello.beat_timeout * 1000)
        # The store keeps these fields as the worker's description, so omit the password hash and the list of jobs.
        fields = {name: value for name, value in read_members(rest).items() if name not in ("pwdhash", "holds")}
        client.worker = self.store.hello(hello.wid, fields, now, timeout)
        if hello.holds is None:
            return
        if not self.store.release_unheld(client.worker, frozenset(hello.holds), hello.epoch, now):
            raise RejectedError(
                "STALE",
                "outdated connection: the worker has already connected with an epoch above "
                f"{hello.epoch}; reconnect with a higher epoch",
            )
        client.epoch = hello.epoch
        client.worker.epoch = max(hello.epoch, client.worker.epoch)

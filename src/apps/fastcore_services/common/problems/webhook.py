"""Posts problems to the webhook, and agrees with the other instances of a fleet on who does."""

import json
import logging
from collections.abc import Callable, Iterator
from http import HTTPStatus

import gevent
from pydantic import SecretStr

from fastcore_services.common.clients.http import BodyTooLongError, ConnectionPool, tls_context
from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import WEBHOOK_FAILING, Observation
from fastcore_services.common.problems.listing import Problem
from fastcore_services.common.problems.notifier import Notifier, compose
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.threads import in_thread

log = logging.getLogger("fastcore")

POST_SECONDS = 10.0
RETRY_SECONDS = 15.0
RESPONSE_BYTES_MAX = 64 * 1024
LEASE_SECONDS = 20.0
LEASE_WAIT_SECONDS = 2.0
OUTAGE_LEASE = "outage"
"""Its holder posts for the fleet while the store of the leases is unavailable, which is itself a problem to post."""

Lease = Callable[[str, str, float], bool]
"""Takes or renews a lease in the store that a fleet shares, given its name, the holder's ID and its seconds.

It returns False if another instance holds the lease, and raises StoreUnavailableError if it cannot tell.
"""


def sole_lease(name: str, holder: str, seconds: float) -> bool:
    """Grant every lease. This is the `Lease` of an instance that is not part of a fleet."""
    return True


class Webhook(Check):
    """Posts the problems of the instance `holder`. Messages end with the name `sender`."""

    def __init__(self, lease: Lease, holder: str, sender: str):
        self._lease = lease
        self._holder = holder
        self._sender = sender
        self._has_outage_lease = True  # Until the store says otherwise, a duplicate is better than silence.
        self._is_store_available = True
        self._error = ""
        self._retry_at = 0.0

    def notify(self, notifier: Notifier, problems: list[Problem], url: SecretStr, now: float) -> None:
        """Bring the receiver at `url` up to date with `problems`. A post that fails is repeated by a later call."""
        self._is_store_available = True
        self._has_outage_lease = self._take(OUTAGE_LEASE)
        notifier.update(problems, now, self._claim)
        due = notifier.due(now)
        if not due:
            self._error = ""
        if not due or now < self._retry_at:
            return
        error = _post(url, compose(due, self._sender))
        if error:
            self._retry_at = now + RETRY_SECONDS
        else:
            notifier.mark_posted(due)
        if error and not self._error:
            log.warning("cannot post to problems.webhook: %s; trying again every %g s", error, RETRY_SECONDS)
        self._error = error

    def observe(self) -> Iterator[Observation]:
        if self._error:
            yield WEBHOOK_FAILING.observed(f"Problems cannot be posted to the webhook: {self._error}.")

    def _claim(self, problem: Problem) -> bool:
        return problem.is_local or self._take(problem.key)

    def _take(self, name: str) -> bool:
        """Return whether this instance holds the lease `name`. Without the store, the outage lease stands for all."""
        if self._is_store_available:
            try:
                with gevent.Timeout(LEASE_WAIT_SECONDS, StoreUnavailableError("the store has not replied")):
                    return self._lease(name, self._holder, LEASE_SECONDS)
            except StoreUnavailableError:
                self._is_store_available = False
        return self._has_outage_lease


def _post(url: SecretStr, text: str) -> str:
    """Post a message as Slack's incoming webhooks accept it, and return the error or "". It never has the URL."""
    address = url.get_secret_value()
    # Some receivers that follow Slack's format reject any other member.
    body = json.dumps({"text": text}).encode()
    headers = [("Content-Type", "application/json"), ("User-Agent", "fastcore")]
    pool = ConnectionPool(address, in_thread(tls_context, address, None), is_idempotent=False)
    try:
        status = pool.request("POST", headers, body, POST_SECONDS, RESPONSE_BYTES_MAX).status
    except BodyTooLongError as error:
        status = error.response.status
    except (OSError, ValueError) as error:
        return getattr(error, "strerror", None) or str(error)
    finally:
        pool.close()
    return "" if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES else f"it responds with status {status}"

"""Questions to the operator's backend: who is this client, and may he subscribe?"""

import logging
import time
import urllib.request
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import gevent.lock
import msgspec

from fastcore_services.common.runtime import http_client
from fastcore_services.realtime.config.webhooks import Webhook, Webhooks
from fastcore_services.realtime.core import claims, room_access
from fastcore_services.realtime.core.claims import Grant, Identity
from fastcore_services.realtime.core.codes import (
    INTERNAL,
    TOO_MANY_REQUESTS,
    Dismissed,
    ErrorCode,
    Farewell,
    Refused,
)
from fastcore_services.realtime.core.messages import CloseCode
from fastcore_services.realtime.core.room_access import Permit

log = logging.getLogger("fastcore.realtime")

ANSWER_MAX = 1 << 20

Question = Mapping[str, Any]
Meaning = TypeVar("Meaning", Identity, Grant, Permit)


class _Error(msgspec.Struct, frozen=True):
    code: int
    message: str = ""
    temporary: bool = False


class _Disconnect(msgspec.Struct, frozen=True):
    code: CloseCode
    reason: str = ""


class _Answer(msgspec.Struct, frozen=True):
    result: dict[str, Any] | None = None
    error: _Error | None = None
    disconnect: _Disconnect | None = None


_answers = msgspec.json.Decoder(_Answer)


class Asker:
    def __init__(self, settings: Webhooks):
        self._settings = settings
        used = [webhook for webhook in (settings.connect, settings.subscribe, settings.collab) if webhook is not None]
        self.is_used = settings.connect is not None or settings.subscribe is not None
        """By commands of clients."""
        self.headers = {name for webhook in used for name in webhook.headers}
        """Fields of a client's handshake that questions about him take along."""
        self._places = gevent.lock.BoundedSemaphore(settings.at_once)
        self._waiting = 0
        self._openers = {webhook.url: http_client.opener(webhook.url) for webhook in used}

    def needed_later(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Once a client is connected. With many clients the others would take much room."""
        later = self._settings.subscribe.headers if self._settings.subscribe is not None else ()
        return {name: headers[name] for name in later if name in headers}

    def who_is(self, question: Question, headers: Mapping[str, str]) -> Identity:
        """Raises Refused and Dismissed, as the backend says, and Refused when it says nothing that makes sense."""
        return self._ask(self._settings.connect, question, headers, claims.introduction)

    def may_subscribe(self, question: Question, headers: Mapping[str, str]) -> Grant:
        """The same."""
        return self._ask(self._settings.subscribe, question, headers, claims.grant)

    def may_edit(self, question: Question, headers: Mapping[str, str]) -> Permit:
        """Call the collab webhook. Raises like `who_is`."""
        user = question.get("user", "")
        return self._ask(self._settings.collab, question, headers, lambda result: room_access.by_answer(result, user))

    def _ask(
        self,
        webhook: Webhook | None,
        question: Question,
        headers: Mapping[str, str],
        understand: Callable[[Mapping[str, Any]], Meaning],
    ) -> Meaning:
        """Call a webhook and validate its reply. Only a well-formed, unexpired `result` grants anything."""
        assert webhook is not None, "the settings were checked"
        body = self._post(webhook, question, headers)
        try:
            answer = _answers.decode(body)
            if answer.error is not None:
                raise Refused(ErrorCode(answer.error.code, answer.error.message, answer.error.temporary))
            if answer.disconnect is not None:
                raise Dismissed(Farewell(answer.disconnect.code, answer.disconnect.reason))
            if answer.result is None:
                raise ValueError("one of result, error and disconnect is required")
            claims.check_not_expired(answer.result, time.time())
            return understand(answer.result)
        except (ValueError, RecursionError) as error:
            log.error("webhook %s: invalid reply: %s", webhook.url, error)
            raise Refused(INTERNAL) from None

    def _post(self, webhook: Webhook, question: Question, headers: Mapping[str, str]) -> bytes:
        """Waiting for a place counts: after his own five seconds the client does not listen any more."""
        late = time.monotonic() + webhook.timeout / 1000
        sent = {name: headers[name] for name in webhook.headers if name in headers}
        request = urllib.request.Request(  # noqa: S310 (http and https, by the settings)
            webhook.url, msgspec.json.encode(question), {**sent, "Content-Type": "application/json"}
        )
        if not self._get_place(webhook.timeout / 1000):
            raise Refused(TOO_MANY_REQUESTS)
        try:
            seconds = max(0.001, late - time.monotonic())
            return http_client.read(self._openers[webhook.url], request, seconds, ANSWER_MAX)
        except (OSError, ValueError) as error:
            log.error("webhook %s: %s", webhook.url, error)
            raise Refused(INTERNAL) from None
        finally:
            self._places.release()

    def _get_place(self, seconds: float) -> bool:
        if self._places.acquire(blocking=False):
            return True
        if self._waiting >= self._settings.waiting:
            return False
        self._waiting += 1
        try:
            return bool(self._places.acquire(timeout=seconds))
        finally:
            self._waiting -= 1


def question(client: str, **more: Any) -> Question:
    """What every question begins with. What is empty is left out."""
    about = {"client": client, "transport": "websocket", "protocol": "json", "encoding": "json"}
    return {**about, **{name: value for name, value in more.items() if value}}

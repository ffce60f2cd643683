"""A broker over the wire: connects by itself, and again when it must."""

import os
import random
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from typing import Any

from fastcore.tasks._internal.address import Brokers, describe, read_addresses
from fastcore.tasks._internal.connection import Link, Lost
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.commands import WAIT_SECONDS, Track, Verbs, from_json
from fastcore.tasks.errors import Refused, Unavailable

#: Seconds a broker may take for these on purpose.
WAITS = {"FETCHB": 30.0, "FETCH": 2.0, "TRACK": WAIT_SECONDS}
#: What is not sent again when its answer was lost: it would lease more jobs than its caller knows of.
ONCE = ("FETCHB", "FETCH")
PAUSES = 0.05, 1.0  # between tries to connect: the first, and the longest
ATTEMPT_SECONDS_MIN = 2.0  # The time that one of many brokers gets to reply.
ASIDE_MAX = 64  # connections on which results are waited for; who comes later asks from time to time
ASIDE_PAUSE = 0.1


class Client(Verbs):
    """A connection to one of several equivalent brokers, with reconnection and failover.

    Any number of threads or greenlets may call at the same time. They share the connection and get their replies in
    order, so a worker uses one client for FETCHB, which blocks, and another for the rest. A forked child opens its own
    connection. The client stays with a broker until that broker fails, and then tries the next address.

    Args:
        url: The brokers, as for `App`.
        wid: The worker ID. Several clients may share it.
        hello: Further members of HELLO, or a function that returns them for each new connection.
        timeout: Seconds that a call retries before it raises Unavailable.
        tls: Verifies the brokers' certificates.
    """

    def __init__(
        self,
        url: Brokers = None,
        *,
        wid: str | None = None,
        hello: Mapping[str, Any] | Callable[[], Mapping[str, Any]] | None = None,
        timeout: float = 10.0,
        tls: ssl.SSLContext | None = None,
    ):
        self.addresses = read_addresses(url, tls)
        """The address in use comes first."""
        self.wid, self.timeout, self.tls = wid, timeout, tls
        self._hello = hello or {}
        self._link: Link | None = None
        self._mutex = threading.Lock()
        self._aside: list[Client] = []
        self._waiting = 0
        _clients.add(self)

    def call(self, verb: str, argument: bytes = b"") -> bytes | None:
        """Send a command and return its reply. Retry while no broker, or no broker's database, is available.

        Raises:
            Refused: The broker rejected the command.
            Unavailable: No broker executed the command within the timeout, or the reply to a fetch was lost.
        """
        request = b"%b %b\r\n" % (verb.encode(), argument)
        give_up = time.monotonic() + self.timeout
        failures = 0
        pause = 0.0  # The first failure may only mean that the connection was stale.
        while True:
            link = self._linked()
            try:
                answer = link.ask(request, WAITS.get(verb, 0.0))
            except Lost as lost:
                reason = str(lost)
            except Unavailable:  # The certificate is invalid. Another broker's may be valid, but waiting does not help.
                self._fail_over(link)
                if (failures := failures + 1) >= len(self.addresses):
                    raise
                continue
            else:
                if not isinstance(answer, Refused):
                    assert answer is None or isinstance(answer, bytes)
                    return answer
                if answer.code != "UNAVAILABLE":
                    raise answer
                reason = str(answer)
            self._fail_over(link)
            failures += 1
            tried_all = failures % len(self.addresses) == 0
            if time.monotonic() + pause * tried_all >= give_up or (verb in ONCE and (link.was_opened or tried_all)):
                brokers = describe(sorted(self.addresses, key=str))
                raise Unavailable(f"no answer from the task queue at {brokers}: {reason}")
            if tried_all:
                time.sleep(pause * random.uniform(0.5, 1.0))  # noqa: S311 (jitter)
                pause = min(max(PAUSES[0], pause * 2), PAUSES[1])

    def _fail_over(self, link: Link) -> None:
        """Move to the next address, unless another caller has done so. Other calls on `link` still get replies."""
        with self._mutex:
            if self._link is link:
                self._advance()

    def _advance(self) -> None:
        self._link, self.addresses = None, (*self.addresses[1:], self.addresses[0])

    def beat(self, state: str = "", rss_kb: int = 0) -> tuple[str, list[str]]:
        """The worker lives. state: what it says of itself, "quiet" or nothing. Answers what it is to do (nothing,
        "quiet", "terminate") and which of its jobs are cancelled."""
        told = to_json({"wid": self.wid, "current_state": state, "rss_kb": rss_kb})
        answer = self.call("BEAT", told)
        if not answer or answer == b"OK":
            return "", []
        said = from_json(answer, type=dict[str, Any])
        return said.get("state", ""), said.get("cancelled", [])

    def wait(self, jid: str, most: float = WAIT_SECONDS) -> Track:
        """On a connection of its own, for the answer would hold up all behind it."""
        if most < WAIT_SECONDS:
            return super().wait(jid, most)
        with self._mutex:
            aside = self._aside.pop() if self._aside else None
            is_one = self._waiting < ASIDE_MAX
            self._waiting += is_one
        if not is_one:
            time.sleep(ASIDE_PAUSE)
            return self.track(jid)
        aside = aside or Client(self.addresses, timeout=self.timeout)
        try:
            return Verbs.wait(aside, jid)
        finally:
            with self._mutex:
                self._waiting -= 1
                self._aside.append(aside)

    def bye(self) -> None:
        """The worker ends: what it has left waits again at once."""
        self.call("BYE")
        self.close()

    def close(self) -> None:
        """A FETCH that waits raises Unavailable; any other call connects again."""
        with self._mutex:
            link, self._link = self._link, None
            aside, self._aside = self._aside, []
        if link is not None:
            link.end("it was closed here")
        for client in aside:
            client.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _linked(self) -> Link:
        with self._mutex:
            if self._link is not None and self._link.ended is not None:
                self._advance()
            if self._link is None:
                who = {
                    "v": 2,
                    "fastcore": 1,
                    "hostname": socket.gethostname(),
                    "pid": os.getpid(),
                    "labels": ["python"],
                    **({"wid": self.wid} if self.wid else {}),
                    **(self._hello() if callable(self._hello) else self._hello),
                }
                # A broker that hangs must leave time for the others.
                timeout = max(self.timeout / len(self.addresses), min(self.timeout / 2, ATTEMPT_SECONDS_MIN))
                self._link = Link(self.addresses[0], who, timeout)
            return self._link

    def _forked(self) -> None:
        self._mutex = threading.Lock()  # another thread may have held it
        self._aside, self._waiting = [], 0
        link, self._link = self._link, None
        if link is not None:
            link.forget()


_clients: "weakref.WeakSet[Client]" = weakref.WeakSet()


def _forked() -> None:
    for client in list(_clients):
        client._forked()


os.register_at_fork(after_in_child=_forked)

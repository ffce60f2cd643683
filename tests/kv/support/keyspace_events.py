"""Receives keyspace notifications, and compares those of a fuzzer case with the ones that Redis publishes."""

import socket
from typing import Self

from fastcore.resp import Reader, pack
from tests.kv.support.command_cases import Case
from tests.kv.support.command_generator import Command
from tests.kv.support.redis_twin import Word
from tests.support.waiting import SECONDS

Event = tuple[bytes, bytes]
"""A channel and a message."""

MARKER: list[Word] = ["PUBLISH", "__key marker", ""]
"""A command whose message separates the events of earlier commands from those of later ones."""


class EventSubscriber:
    """A connection that is subscribed to all keyspace notifications."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), 3 * SECONDS)
        self._reader = Reader()
        self._socket.sendall(pack("PSUBSCRIBE", "__key*"))
        self.read()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def read(self) -> Event:
        while not (message := self._reader.gets()):
            data = self._socket.recv(1 << 20)
            assert data, "the server has closed the subscriber's connection"
            self._reader.feed(data)
        return message[-2], message[-1]

    def read_until_marker(self) -> list[Event]:
        return list(iter(self.read, (b"__key marker", b"")))


def _is_event(event: Event, name: bytes) -> bool:
    channel, message = event
    return message == name if channel.startswith(b"__keyspace") else channel.endswith(b":" + name)


def leaves_expired_key(case: Case) -> bool:
    """Return whether Redis may keep an already expired key, on which some later commands report events."""
    times = ("unix-time-seconds", "unix-time-milliseconds")
    return any(
        not (time.isdigit() and int(time) >= 2 * 10**12 // (1 if role == times[1] else 1000))
        for command in case.commands
        for role in times
        for time in command.values(role)
        if command.spec.name == "set"
    )


def _may_have_other_result(command: Command) -> bool:
    """Return whether Redis may trim a stream by other amounts, or parse the numbers of SORT more leniently."""
    return command.has_token(b"~") or (command.spec.name == "sort" and not command.has_token(b"ALPHA"))


def _has_other_misses(command: Command) -> bool:
    """Return whether Redis looks keys up twice, before it checks the arguments, or in the order of a set's members."""
    name = command.spec.name
    return name in ("xread", "xautoclaim") or (name.startswith("sort") and command.has_token(b"BY", b"GET"))


def events_match(case: Case, actual: list[Event], expected: list[Event], misses: bool) -> bool:
    """Return whether a case has published the same events as in Redis, in the same order.

    Args:
        misses: Also compare `keymiss` events. Those of another node's reads are not ordered with the log.
    """
    commands = case.commands
    if not case.redis_requests or any(map(_may_have_other_result, commands)):
        return True
    # docs/kv/notifications.md describes the misses of scripts. Those of a blocked command depend on its retries.
    misses = misses and case.wrapper in ("plain", "multi", "once") and not any(map(_has_other_misses, commands))

    # The fields of scratch keys expire at any moment, which may also delete the key.
    fields_expire = any(_is_event(event, b"hexpired") for event in actual)

    def comparable(events: list[Event]) -> list[Event]:
        return [
            event
            for event in events
            if not _is_event(event, b"expired")
            and not (fields_expire and b"{a}scratch" in b"".join(event))
            and (misses or not _is_event(event, b"keymiss"))
            and b"fastcore:once:" not in b"".join(event)
        ]

    return case.wrapper == "setup" or comparable(actual) == comparable(expected)

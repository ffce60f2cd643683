"""Changes the document where it is kept: in group 0, whose leader this node is.

All that has been asked for goes into one new document, which takes the place of the one it was made from, or of none:
`SET cluster NEW IFEQ OLD`. When that fails, or nobody knows whether it did, it is done once more with what is there by
then; commands are such that this does no harm.
"""

from collections.abc import Callable
from typing import NamedTuple

from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.commands import Command, Refused, apply
from fastcore_services.kv.cluster.metadata.state import META

KEY = b"cluster"
WAITING_MAX = 1000
PATIENCE = 5.0
"""Seconds until a question is forgotten: who asked has given up, and may have asked another."""

Answered = Callable[[int, str], None]
"""Gets the epoch of the latest document, or of the one that came of it, and why it was refused, if it was. Epoch 0: no
answer, so nobody knows whether it has happened."""


class _Asked(NamedTuple):
    command: Command | None
    answered: Answered
    until: float


class Register:
    def __init__(self, host: Host):
        self._host = host
        self._waiting: list[_Asked] = []
        self._busy = False

    @property
    def is_idle(self) -> bool:
        return not self._waiting and not self._busy

    def ask(self, command: Command | None, answered: Answered, now: float) -> None:
        """None: nothing is to change, only the latest document to be known."""
        if len(self._waiting) >= WAITING_MAX:
            answered(0, "too many changes at once")
            return
        self._waiting.append(_Asked(command, answered, now + PATIENCE))
        self._write()

    def turn(self, now: float) -> None:
        """To be called now and then, while this node leads group 0."""
        late = [asked for asked in self._waiting if asked.until <= now]
        self._waiting = [asked for asked in self._waiting if asked.until > now]
        for asked in late:
            asked.answered(0, "")
        self._write()

    def begin(self, first: state.Cluster) -> None:
        """The first document, unless there is one."""
        if not self._busy:
            self._busy = True
            self._host.call(META, (b"SET", KEY, state.encode(first), b"NX"), lambda _: self._rest())

    def _rest(self) -> None:
        self._busy = False

    def _write(self) -> None:
        old = self._host.document
        if self._busy or not self._waiting or old is None:
            return
        before = cluster = state.decode(old)
        answers: list[tuple[Answered, str]] = []
        for asked in self._waiting:
            refused = ""
            try:
                cluster = apply(cluster, asked.command) if asked.command else cluster
            except Refused as error:
                refused = str(error)
            answers.append((asked.answered, refused))
        written, self._waiting = self._waiting, []
        # A read is answered by the latest document (linearizable): so also what changes nothing is judged by that.
        command: tuple[bytes, ...] = (b"GET", KEY)
        expected = b"$%d\r\n%b\r\n" % (len(old), old)
        if cluster is not before:
            command, expected = (b"SET", KEY, state.encode(cluster), b"IFEQ", old), b"+OK\r\n"

        def done(reply: bytes) -> None:
            self._busy = False
            if reply != expected:
                self._waiting = written + self._waiting  # until the next turn: what is there now has to arrive
                return
            for answered, refused in answers:
                answered(cluster.epoch, refused)
            self._write()

        self._busy = True
        self._host.call(META, command, done)

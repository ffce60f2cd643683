"""Producers and workers of a task queue that go on whatever happens, and write down what they do.

They know neither sockets nor clocks: the same ones talk to a broker in a simulation (greenlets) and to real ones (processes).
"""

import contextlib
import json
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Protocol

from tests.support.models.tasks_history import Recorder

QUEUES = ["q0", "q1"]
UNKNOWN = ("READONLY", "UNAVAILABLE")
"""Refusals that do not say whether it was done."""
BACKOFF = {"kind": "fixed", "delay": 0.2}
RETRIES = 1_000_000
LINE_BYTES = 1_000_000
"""A little less than a broker takes as one request."""


class Gone(Exception):
    """No answer comes any more. What was asked may have been done."""


class Refusal(Exception):
    def __init__(self, code: str, text: str = ""):
        super().__init__(f"{code} {text}")
        self.code = code


class Stream(Protocol):
    """A connection. Its methods raise OSError when it is broken."""

    def send(self, data: bytes) -> None: ...

    def readline(self) -> bytes:
        """Shorter, or empty: it is at its end."""

    def read(self, n: int) -> bytes: ...

    def close(self) -> None: ...


class Link:
    """One connection after another, each with HELLO."""

    def __init__(self, connect: Callable[[], Stream], hello: Callable[[], dict[str, Any]]):
        """connect: waits until it is there."""
        self._connect, self._hello = connect, hello
        self._stream: Stream | None = None

    def ask(self, verb: str, argument: Any) -> Any:
        """The answer: text, bytes or None. Raises Refusal, and Gone when the connection broke."""
        try:
            if self._stream is None:
                self._stream = self._connect()
                _answer(self._stream)  # its greeting
                self._say(self._stream, "HELLO", self._hello())
            return self._say(self._stream, verb, argument)
        except (OSError, Gone):
            self.close()
            raise Gone from None

    def _say(self, stream: Stream, verb: str, argument: Any) -> Any:
        text = argument if isinstance(argument, str) else json.dumps(argument)
        stream.send(f"{verb} {text}\r\n".encode())
        return _answer(stream)

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None


def _answer(stream: Stream) -> Any:
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise Gone
    kind, text = line[:1], line[1:-2].decode()
    if kind == b"-":
        raise Refusal(*text.split(" ", 1))
    if kind == b"+":
        return text
    assert kind == b"$", line
    if text == "-1":
        return None
    data = stream.read(int(text) + 2)
    if len(data) < int(text) + 2:
        raise Gone
    return data[:-2]


class Client:
    def __init__(
        self,
        name: str,
        connect: Callable[[], Stream],
        recorder: Recorder,
        dice: Random,
        pause: Callable[[], None] = lambda: None,
    ):
        """pause: called between two pushes, or between a job and its report."""
        self.name, self._recorder, self._dice, self._pause = name, recorder, dice, pause
        self._link = Link(connect, self.hello)
        self.stopping = False
        """It begins nothing new."""

    def hello(self) -> dict[str, Any]:
        return {"v": 2}

    def run(self) -> None:
        while not self.stopping:
            self.step()
        self.close()

    def close(self) -> None:
        self._link.close()

    def step(self) -> None:
        raise NotImplementedError

    def insist(
        self,
        verb: str,
        argument: Any,
        sent: Callable[[], list[str]] = list,
        said: Callable[[Any, int], str] = lambda answer, number: "OK",
    ) -> Any:
        """Until somebody says what was done. sent: writes down that it is, each time anew. said: what an answer means for each of these
        steps. Raises Refusal."""
        while True:
            steps = sent()
            try:
                answer = self._link.ask(verb, argument)
            except Gone:
                continue
            except Refusal as refusal:
                if refusal.code in UNKNOWN:
                    continue
                for step in steps:
                    self._recorder.heard(step, refusal.code)
                raise
            for number, step in enumerate(steps):
                self._recorder.heard(step, said(answer, number))
            return answer


class Producer(Client):
    """Jobs of every kind."""

    def __init__(self, *about: Any, alike: int = 5, padding: int = 0):
        """alike: so many different uniqueness keys. padding: bytes that each job has more."""
        super().__init__(*about)
        self._number, self._alike, self._padding = 0, alike, "x" * padding
        self.tracked: list[str] = []

    def step(self) -> None:
        kinds = {
            self._plain: 8,
            self._many: 2,
            self._unique: 4,
            self._limited: 2,
            self._mortal: 1,
            self._chain: 2,
            self._batch: 1,
            self._cancelled: 1,
            self._with_result: 2,
        }
        try:
            self._dice.choices(list(kinds), list(kinds.values()))[0]()
        except Refusal as refusal:
            if refusal.code != "FULL":
                raise
        self._pause()

    def _job(self, custom: dict[str, Any] | None = None, **members: Any) -> dict[str, Any]:
        self._number += 1
        args = [self._number, self._padding]
        job = {"jid": f"{self.name}-{self._number}", "jobtype": "t", "args": args, "retry": RETRIES}
        return {**job, "queue": self._dice.choice(QUEUES), "custom": {"backoff": BACKOFF, **(custom or {})}, **members}

    def _push(self, job: dict[str, Any], **told: Any) -> bool:
        """Whether it was taken."""

        def sent() -> list[str]:
            steps = [self._recorder.sent("push", job["jid"], **told)]
            before = job["jid"]
            for then in job["custom"].get("then", ()):
                steps.append(self._recorder.sent("push", then["jid"], after=[before]))
                before = then["jid"]
            return steps

        try:
            self.insist("PUSH", job, sent)
        except Refusal:
            return False
        return True

    def _plain(self) -> None:
        self._push(self._job())

    def _many(self) -> None:
        most = min(20, LINE_BYTES // (len(self._padding) + 1000))
        jobs = [self._job() for _ in range(self._dice.randint(1, most))]
        self.insist(
            "PUSHB",
            jobs,
            lambda: [self._recorder.sent("push", job["jid"]) for job in jobs],
            lambda refused, number: json.loads(refused).get(jobs[number]["jid"], "OK").partition(" ")[0],
        )

    def _unique(self) -> None:
        key, until = f"u{self._dice.randrange(self._alike)}", self._dice.choice(["success", "start", "end"])
        seconds = 1 if until == "end" else self._dice.choice([1, 3, 60])
        custom = {"unique_for": seconds, "unique_until": until, "unique_key": key}
        told = {} if until == "start" else {"unique": key, "unique_for": seconds, "unique_at_end": until == "end"}
        self._push(self._job(custom, queue="q0"), **told)

    def _limited(self) -> None:
        self._push(self._job({"limit": {"key": "narrow", "concurrency": 2}}))

    def _mortal(self) -> None:
        """It is dead, or gone, when it fails, or fails again."""
        self._push(self._job(retry=self._dice.choice([0, -1, 1])), mortal=True)

    def _chain(self) -> None:
        self._push(self._job({"then": [self._job() for _ in range(self._dice.randint(1, 3))]}))

    def _batch(self) -> None:
        callback = self._job()
        bid = self.insist("BATCH", f"NEW {json.dumps({'success': callback})}").decode()
        jobs = [self._job({"bid": bid}) for _ in range(self._dice.randrange(1, 5))]
        members = [job["jid"] for job in jobs if self._push(job)]
        self.insist("BATCH", f"COMMIT {bid}", lambda: [self._recorder.sent("push", callback["jid"], after=members)])

    def _cancelled(self) -> None:
        job = self._job()
        jid = job["jid"]
        if self._push(job):
            sent = lambda: [self._recorder.sent("cancel", jid)]  # noqa: E731
            self.insist("CANCEL", jid, sent, lambda told, _: json.loads(told)[jid])

    def _with_result(self) -> None:
        job = self._job({"track": 86_400})
        if self._push(job):
            self.tracked.append(job["jid"])
            self.look(self._dice.choice(self.tracked))

    def look(self, jid: str) -> None:
        """What is said of a job that is tracked."""
        step = self._recorder.sent("track", jid)
        told = json.loads(self.insist("TRACK", f"GET {jid}"))
        self._recorder.heard(step, told["state"], result=told.get("result"))


class Worker(Client):
    """One wid for life. What became of a job is said until there is an answer."""

    def __init__(self, *about: Any, plain: bool):
        """plain: it knows Faktory's verbs alone."""
        super().__init__(*about)
        self._is_plain = plain
        self._held: dict[str, int] = {}
        """jid to the number of its lease."""

    def hello(self) -> dict[str, Any]:
        if self._is_plain:
            return {"v": 2, "wid": self.name}
        return {"v": 2, "wid": self.name, "fastcore": 1, "holds": list(self._held)}

    def step(self) -> None:
        at = self._recorder.now()
        try:
            if self._dice.random() < 0.1:
                self._link.ask("BEAT", {"wid": self.name})
            jobs = self._fetch()
        except (Gone, Refusal):
            return
        for job in jobs:
            jid, token = job["jid"], job["custom"]["fencing_token"]
            self._recorder.sent("start", jid, at, heard=self._recorder.now(), wid=self.name, token=token)
            self._held[jid] = token
        for jid, token in list(self._held.items()):
            self._pause()
            self._finish(jid, token)
            del self._held[jid]

    def _fetch(self) -> list[dict[str, Any]]:
        if self._is_plain:
            got = self._link.ask("FETCH", " ".join(QUEUES))
            return [] if got is None else [json.loads(got)]
        wanted = {"n": self._dice.randrange(1, 6), "queues": QUEUES, "wait": 1}
        return list(json.loads(self._link.ask("FETCHB", wanted)))

    def _finish(self, jid: str, token: int) -> None:
        fate: Any = self._dice.choices(["done", "failed", "released"], [90, 7, 0 if self._is_plain else 3])[0]
        told = {"jid": jid, **({} if self._is_plain else {"token": token})}
        result = [jid, token] if fate == "done" else None
        if result:
            told["result"] = result

        def sent() -> list[str]:
            return [self._recorder.sent(fate, jid, wid=self.name, token=token, result=result)]

        for _ in range(2 if self._dice.random() < 0.05 else 1):  # twice: as if it had not heard the answer
            with contextlib.suppress(Refusal):
                if self._is_plain:
                    self.insist("ACK" if fate == "done" else "FAIL", told, sent)
                else:
                    self.insist(
                        "REPORT", {fate: [told]}, sent, lambda refused, _: "STALE" if json.loads(refused) else "OK"
                    )


def pausing(dice: Random, odds: float, seconds: Sequence[float], sleep: Callable[[float], None]) -> Callable[[], None]:
    """For `pause` of clients."""

    def pause() -> None:
        if dice.random() < odds:
            sleep(dice.choice(seconds))

    return pause

"""Randomized producers and workers that retry through faults and record their history.

The transport and clock are injected, so the same clients run in the simulation and against real brokers.
"""

import contextlib
import json
import re
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Protocol

from tests.support.models.tasks_history import Recorder

QUEUES = ["q0", "q1"]
AMBIGUOUS_CODES = ("READONLY", "UNAVAILABLE")
"""Error codes after which the request may or may not have been executed."""
BACKOFF = {"kind": "fixed", "delay": 0.2}
RETRIES = 1_000_000
LINE_BYTES = 1_000_000
"""Slightly below the broker's request size limit."""


class ConnectionLostError(Exception):
    """The connection broke before the reply arrived. The request may have been executed."""


class ReplyError(Exception):
    def __init__(self, code: str, text: str = ""):
        super().__init__(f"{code} {text}")
        self.code = code


class Stream(Protocol):
    """A connection. Its methods raise OSError when it is broken."""

    def send(self, data: bytes) -> None: ...

    def readline(self) -> bytes:
        """Read a line. At end of stream, the line is incomplete or empty."""

    def read(self, n: int) -> bytes: ...

    def close(self) -> None: ...


class ReconnectingConnection:
    """A connection that reconnects and repeats HELLO after a failure."""

    def __init__(self, connect: Callable[[], Stream], hello: Callable[[], dict[str, Any]]):
        """`connect` must block until a connection is established."""
        self._connect = connect
        self._hello = hello
        self._stream: Stream | None = None

    def call(self, command: str, argument: Any) -> Any:
        """Send a command and return its reply. Raises ReplyError or ConnectionLostError."""
        try:
            if self._stream is None:
                self._stream = self._connect()
                _read_reply(self._stream)  # Skip the greeting.
                self._request(self._stream, "HELLO", self._hello())
            return self._request(self._stream, command, argument)
        except (OSError, ConnectionLostError):
            self.close()
            raise ConnectionLostError from None

    def _request(self, stream: Stream, command: str, argument: Any) -> Any:
        text = argument if isinstance(argument, str) else json.dumps(argument)
        stream.send(f"{command} {text}\r\n".encode())
        return _read_reply(stream)

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None


def _read_reply(stream: Stream) -> Any:
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise ConnectionLostError
    kind = line[:1]
    text = line[1:-2].decode()
    if kind == b"-":
        raise ReplyError(*re.sub(r"^ERR (?=(FULL|IDINUSE|READONLY|TOOLARGE|UNAVAILABLE) )", "", text).split(" ", 1))
    if kind == b"+":
        return text
    assert kind == b"$", line
    if text == "-1":
        return None
    data = stream.read(int(text) + 2)
    if len(data) < int(text) + 2:
        raise ConnectionLostError
    return data[:-2]


class Client:
    def __init__(
        self,
        name: str,
        connect: Callable[[], Stream],
        recorder: Recorder,
        rng: Random,
        pause: Callable[[], None] = lambda: None,
    ):
        """`pause` is called between pushes, and between fetching a job and reporting it."""
        self.name = name
        self._recorder = recorder
        self._rng = rng
        self._pause = pause
        self._connection = ReconnectingConnection(connect, self.hello)
        self.stopping = False
        """Set to stop the client after its current step."""

    def hello(self) -> dict[str, Any]:
        return {"v": 2}

    def run(self) -> None:
        while not self.stopping:
            self.step()
        self.close()

    def close(self) -> None:
        self._connection.close()

    def step(self) -> None:
        raise NotImplementedError

    def call_with_retry(
        self,
        command: str,
        argument: Any,
        sent: Callable[[], list[str]] = list,
        interpret: Callable[[Any, int], str] = lambda reply, number: "OK",
    ) -> Any:
        """Retry a command until its outcome is known, and return the reply. Raises ReplyError.

        Args:
            sent: Records the history steps of one attempt and returns their names.
            interpret: Maps the reply and a step's index to that step's outcome.
        """
        while True:
            steps = sent()
            try:
                reply = self._connection.call(command, argument)
            except ConnectionLostError:
                continue
            except ReplyError as error:
                if error.code in AMBIGUOUS_CODES:
                    continue
                for step in steps:
                    self._recorder.replied(step, error.code)
                raise
            for number, step in enumerate(steps):
                self._recorder.replied(step, interpret(reply, number))
            return reply


class Producer(Client):
    """Pushes a random mix of all kinds of jobs."""

    def __init__(self, *args: Any, unique_keys: int = 5, padding: int = 0):
        """`unique_keys` is the number of distinct uniqueness keys, and `padding` the extra bytes per job."""
        super().__init__(*args)
        self._number = 0
        self._unique_keys = unique_keys
        self._padding = "x" * padding
        self.tracked: list[str] = []

    def step(self) -> None:
        kinds = {
            self._plain: 8,
            self._many: 2,
            self._unique: 4,
            self._limited: 2,
            self._few_retries: 1,
            self._chain: 2,
            self._cancelled: 1,
            self._with_result: 2,
        }
        try:
            self._rng.choices(list(kinds), list(kinds.values()))[0]()
        except ReplyError as error:
            if error.code != "FULL":
                raise
        self._pause()

    def _job(self, custom: dict[str, Any] | None = None, **members: Any) -> dict[str, Any]:
        self._number += 1
        args = [self._number, self._padding]
        job = {"jid": f"{self.name}-{self._number}", "jobtype": "t", "args": args, "retry": RETRIES}
        return {**job, "queue": self._rng.choice(QUEUES), "custom": {"backoff": BACKOFF, **(custom or {})}, **members}

    def _push(self, job: dict[str, Any], **fields: Any) -> bool:
        """Push a job and return whether it was accepted."""

        try:
            self.call_with_retry("PUSH", job, lambda: [self._recorder.sent("push", job["jid"], **fields)])
        except ReplyError:
            return False
        return True

    def _plain(self) -> None:
        self._push(self._job())

    def _many(self) -> None:
        max_jobs = min(20, LINE_BYTES // (len(self._padding) + 1000))
        jobs = [self._job() for _ in range(self._rng.randint(1, max_jobs))]
        self.call_with_retry(
            "PUSHB",
            jobs,
            lambda: [self._recorder.sent("push", job["jid"]) for job in jobs],
            lambda refused, number: json.loads(refused).get(jobs[number]["jid"], "OK").partition(" ")[0],
        )

    def _unique(self) -> None:
        key = f"u{self._rng.randrange(self._unique_keys)}"
        until = self._rng.choice(["success", "start", "end"])
        seconds = 1 if until == "end" else self._rng.choice([1, 3, 60])
        custom = {"unique_for": seconds, "unique_until": until, "unique_key": key}
        fields = {} if until == "start" else {"unique": key, "unique_for": seconds, "unique_at_end": until == "end"}
        self._push(self._job(custom, queue="q0"), **fields)

    def _limited(self) -> None:
        self._push(self._job({"limit": {"key": "narrow", "concurrency": 2}}))

    def _few_retries(self) -> None:
        """Push a job with at most one retry, which may therefore never succeed."""
        self._push(self._job(retry=self._rng.choice([0, -1, 1])), may_fail=True)

    def _chain(self) -> None:
        jobs = [self._job() for _ in range(self._rng.randint(2, 4))]
        steps = [{"job": job, "after": number - 1 if number else None} for number, job in enumerate(jobs)]
        # A resent request must not start the workflow again.
        custom = {"dedupe_for": 86_400}
        workflow = {"jid": f"{jobs[0]['jid']}-chain", "jobtype": "fastcore.workflow", "args": steps, "custom": custom}
        after = [[], *([job["jid"]] for job in jobs)]
        self.call_with_retry(
            "PUSH",
            workflow,
            lambda: [self._recorder.sent("push", job["jid"], after=after[number]) for number, job in enumerate(jobs)],
        )

    def _cancelled(self) -> None:
        job = self._job()
        jid = job["jid"]
        if self._push(job):
            sent = lambda: [self._recorder.sent("cancel", jid)]  # noqa: E731
            self.call_with_retry("CANCEL", jid, sent, lambda fields, _: json.loads(fields)[jid])

    def _with_result(self) -> None:
        job = self._job({"track": 86_400})
        if self._push(job):
            self.tracked.append(job["jid"])
            self.track(self._rng.choice(self.tracked))

    def track(self, jid: str) -> None:
        """Query and record the status of a tracked job."""
        step = self._recorder.sent("track", jid)
        fields = json.loads(self.call_with_retry("TRACK", f"GET {jid}"))
        self._recorder.replied(step, fields["state"], result=fields.get("result"))


class Worker(Client):
    """A worker with a fixed wid that retries each report until it gets a reply."""

    def __init__(self, *args: Any, plain: bool):
        """If `plain` is true, the worker uses only Faktory's commands."""
        super().__init__(*args)
        self._is_plain = plain
        self._held: dict[str, int] = {}
        """The fencing tokens of the leased jobs, by jid."""

    def hello(self) -> dict[str, Any]:
        if self._is_plain:
            return {"v": 2, "wid": self.name}
        return {"v": 2, "wid": self.name, "fastcore": 1, "holds": list(self._held)}

    def step(self) -> None:
        at = self._recorder.now()
        try:
            if self._rng.random() < 0.1:
                self._connection.call("BEAT", {"wid": self.name})
            jobs = self._fetch()
        except (ConnectionLostError, ReplyError):
            return
        for job in jobs:
            jid = job["jid"]
            token = job["custom"]["fencing_token"]
            self._recorder.sent("start", jid, at, replied_at=self._recorder.now(), wid=self.name, token=token)
            self._held[jid] = token
        for jid, token in list(self._held.items()):
            self._pause()
            self._finish(jid, token)
            del self._held[jid]

    def _fetch(self) -> list[dict[str, Any]]:
        if self._is_plain:
            got = self._connection.call("FETCH", " ".join(QUEUES))
            return [] if got is None else [json.loads(got)]
        request = {"n": self._rng.randrange(1, 6), "queues": QUEUES, "wait": 1}
        return list(json.loads(self._connection.call("FETCHB", request)))

    def _finish(self, jid: str, token: int) -> None:
        outcome: Any = self._rng.choices(["done", "failed", "released"], [90, 7, 0 if self._is_plain else 3])[0]
        fields = {"jid": jid, **({} if self._is_plain else {"token": token})}
        result = [jid, token] if outcome == "done" else None
        if result:
            fields["result"] = result

        def sent() -> list[str]:
            return [self._recorder.sent(outcome, jid, wid=self.name, token=token, result=result)]

        for _ in range(2 if self._rng.random() < 0.05 else 1):  # Sometimes report twice, as after a lost reply.
            with contextlib.suppress(ReplyError):
                if self._is_plain:
                    self.call_with_retry("ACK" if outcome == "done" else "FAIL", fields, sent)
                else:
                    self.call_with_retry(
                        "REPORT", {outcome: [fields]}, sent, lambda refused, _: "STALE" if json.loads(refused) else "OK"
                    )


def pausing(rng: Random, odds: float, seconds: Sequence[float], sleep: Callable[[float], None]) -> Callable[[], None]:
    """Return a `pause` callback that, with probability `odds`, sleeps for one of the durations in `seconds`."""

    def pause() -> None:
        if rng.random() < odds:
            sleep(rng.choice(seconds))

    return pause

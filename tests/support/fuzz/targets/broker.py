"""Two task brokers. One has a password, whose hash takes too long to compute for every input."""

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import FIN, REPEAT, RESET, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import encode_http1, request
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.ports import free_ports

FUTURE = "2999-01-01T00:00:00.5+01:00"
STEP = {"jobtype": "step", "args": [], "custom": {"takes_result": True}}
OPTIONS: list[dict[str, Any]] = [
    {"priority": 200, "fairness_key": "k", "expires_at": FUTURE, "track": 60},
    {"unique_for": 60, "unique_until": "start", "kwargs": {"b": 1}, "arg_names": ["a"]},
    {"unique_for": 60, "unique_key": "k", "dedupe_for": 1, "enqueue_token": "t", "enqueue_token_ttl": 1},
    {"limit": {"key": "k", "concurrency": 1, "rate": 100, "per": 1}, "then": [STEP, STEP]},
    {"backoff": {"kind": "exponential", "base": 2, "first": 1, "cap": 9, "jitter": True, "max_age": 60}},
    {"backoff": {"kind": "linear", "step": 1}},
    {"backoff": {"kind": "list", "delays": [0, 1]}},
]


def command(verb: str, argument: Any = None, /, **fields: Any) -> str:
    return f"{verb} {json.dumps(argument or fields, separators=(',', ':'))}"


def job(jid: str = "a", **fields: Any) -> dict[str, Any]:
    return {"jid": jid, "jobtype": "add", "args": [1, -2.5e3, "é\n", {"k": [None]}], **fields}


def encode_line(payload: bytes) -> bytes:
    return payload + b"\r\n"


class Broker(Target):
    identifier = rb"\$\d+\r\n([\w-]+)\r\n"

    def start(self) -> None:
        port, protected = free_ports(2)
        limits = "limits: {line_bytes: 64KB, result_bytes: 16KB, jobs: 50, crashes: 2}"
        control = self.launch_service("tasks", f"listen: 127.0.0.1:{port}\ndata: open\n{limits}")
        pki = Pki(self.directory)
        tls = f"tls: {{certificate: {pki.pem}, key: {pki.pem}}}"
        self.launch_service("tasks", f"listen: 127.0.0.1:{protected}\ndata: protected\npassword: {SECRET}\n{tls}")
        self.endpoints = {
            "w": Endpoint(partial(connect, port, first=b'HELLO {"v":2,"wid":"w","fastcore":1}\r\n'), encode_line),
            "c": Endpoint(partial(connect, port, first=b'HELLO {"v":2}\r\n'), encode_line),
            "h": Endpoint(partial(connect, port), encode_line),
            "p": Endpoint(partial(connect, protected, pki.client()), encode_line),
            "m": Endpoint(partial(connect, control), encode_http1),
        }

    def reset(self) -> None:
        with self.endpoints["c"].open() as sock, sock.makefile("rb") as replies:
            sock.sendall(b"FLUSH\r\n")
            _, _, reply = (replies.readline() for _ in range(3))
            assert reply == b"+OK\r\n", reply

    def seeds(self) -> Iterator[Seed]:
        push, ack = command("PUSH", job(custom={"track": 60})), command("ACK", jid="a")
        error = {"jid": "a", "errtype": "E", "message": "m", "backtrace": ["b"]}
        fail, fetched = command("FAIL", error), b"fencing_token"
        hello = command("HELLO", v=2, wid="x", hostname="h", pid=1, labels=["l"], holds=["a"], epoch=1, beat_timeout=15)
        yield steps("p", command("HELLO", v=2, pwdhash="00"), action=SPLIT), b"-ERR"
        posted = request("/jobs", "Content-Type: application/json", body=json.dumps(job(custom=OPTIONS[0])))
        yield steps("m", posted, request("/jobs/a"), request("/history?limit=1")), b'"add"'
        yield steps("p", "INFO") + steps("P", "$FILL", action=FIN), b"-ERR"
        yield steps("h", hello, command("BEAT", wid="x", rss_kb=1, current_state="quiet"), "INFO", "BYE"), b"total_"
        yield steps("w", "FETCH q default") + steps("c", push, "END") + steps("w", action=RESET), b"+OK"
        yield (
            steps("c", command("PUSH", job(args=["$FILL"])), action=STALL) + steps("w", "TRACK JOB a", action=REPEAT),
            b"+OK",
        )
        for options in OPTIONS:
            for end in (ack, fail):
                yield (
                    steps("w", command("PUSHB", [job(custom=options), job("b", custom=options)]), "FETCH", end),
                    fetched,
                )
        scheduled = command("PUSH", job("s", at=FUTURE, queue="q", priority=9, reserve_for=60, backtrace=5))
        for action, state in (("kill", "scheduled"), ("requeue", "dead"), ("discard", "retries"), ("clear", "dead")):
            mutate = command(
                "MUTATE", cmd=action, target=state, filter={"jids": ["a", "s"], "jobtype": "add", "regexp": "*[a-z]?*"}
            )
            yield steps("c", scheduled, command("PUSH", job(retry=-1)), "FETCH", fail, mutate), fetched
        fetch = command("FETCHB", n=9, queues=["default", "q"], wait=0, weights={"q": 3})
        done = command("REPORT", done=[{"jid": "a", "result": [1], "ran": 0.1}])
        failed = command("REPORT", failed=[error | {"retry_in": 0, "crash": True, "shared": False, "final": False}])
        for report in (done, failed, command("REPORT", released=[{"jid": "a", "delay": 1}])):
            yield (
                steps("w", push, fetch) + steps("c", "TRACK WAIT a") + steps("w", report, 'TRACK MANY ["a"]'),
                b"state",
            )
        progress = command("TRACK SET", jid="a", percent=5, desc="d", reserve_until=FUTURE)
        yield (
            steps("w", push, "FETCH", progress, "TRACK GET a", "CANCEL a", command("CANCELLED", known=[], wait=0)),
            b"told",
        )
        yield steps("w", push, 'CANCEL ["a"]', command("WATCH", jids=["a", "b"], wait=0), 'UNWATCH ["b"]'), b"unknown"
        limit = command("QUEUE LIMIT default", concurrency=1, rate=5, per=1)
        queue = "QUEUE PAUSE *", "QUEUE LATENCY default", "QUEUE RESUME default", "QUEUE REMOVE default"
        yield steps("w", limit, push, *queue, command("SCALE", queues=["default"], wait=5, slots=2)), b"backlog"
        batch = (
            command("BATCH NEW", description="d", complete=STEP, success=STEP),
            command("PUSH", job(custom={"bid": "$ID"})),
        )
        yield steps("w", *batch, "BATCH COMMIT $ID", "FETCH", "BATCH OPEN $ID", "BATCH STATUS $ID", ack), b"pending"
        graph = [{"job": job()}, {"job": STEP, "after": 0}, {"job": STEP, "on_failure": 0}, {"join": [0, 1]}]
        workflow = command(
            "WORKFLOW PUSH", job("f", jobtype="fastcore.workflow", args=graph, custom={"name": "n", "result": 3})
        )
        for end in (done, command("REPORT", failed=[error | {"final": True}])):
            show = command("WORKFLOW GET", id="f", start=0, limit=9)
            yield steps("w", workflow, fetch, end, show, "WORKFLOW RESUME f", "WORKFLOW CANCEL f"), b"resumable"
        tick = {"jobtype": "tick", "args": [], "queue": "ticks"}
        cron = command("CRON SET", name="n", cron="*/5 2-4 1,15 jan mon", tz="Europe/Berlin", missed=1, job=tick)
        yield steps("w", cron, "CRON LIST", "CRON REMOVE n"), b"Berlin"
        schedules = [{"name": "d", "every": 86400, "job": tick}]
        yield (
            steps(
                "w",
                command("CRON DECLARE", app="shop", entry="a:b", queues=["ticks"], schedules=schedules),
                "CRON LIST",
            ),
            b"shop",
        )

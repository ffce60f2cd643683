"""Three task brokers: an embedded one with gRPC, one on PostgreSQL, and one with TLS and a password.

The password's hash takes too long to compute for every input.
"""

import json
import socket
from collections.abc import Iterator
from functools import partial
from typing import Any

from google.protobuf.json_format import ParseDict

from fastcore_services.tasks.rpc.messages import pb
from tests.gateway.support import http2_frames as h2
from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import FIN, REPEAT, RESET, SEPARATOR, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import GRPC, JSON, SETTINGS_FRAME, encode_grpc, encode_http1, frame, request, request2
from tests.support.fuzz.http_seeds import http_seeds
from tests.support.fuzz.server import WAIT_SECONDS
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.ports import free_ports
from tests.support.waiting import eventually

FUTURE = "2999-01-01T00:00:00.5+01:00"
STEP = {"jobtype": "step", "args": [], "custom": {"takes_result": True}}
OPTIONS: list[dict[str, Any]] = [
    {"priority": 200, "fairness_key": "k", "expires_at": FUTURE, "track": 60},
    {"unique_for": 60, "unique_until": "start", "kwargs": {"b": 1}, "arg_names": ["a"]},
    {"unique_for": 60, "unique_key": "k", "dedupe_for": 1, "enqueue_token": "t", "enqueue_token_ttl": 1},
    {"notify": True, "enqueue_token": "t", "enqueue_token_ttl": 70},
    {"limit": {"key": "k", "concurrency": 1, "rate": 100, "per": 1}},
    {"backoff": {"kind": "exponential", "base": 2, "first": 1, "cap": 9, "jitter": True, "max_age": 60}},
    {"backoff": {"kind": "linear", "step": 1}},
    {"backoff": {"kind": "list", "delays": [0, 1]}},
]
WORKER = b'HELLO {"v":2,"wid":"w","fastcore":1}\r\n'
PRODUCER = b'HELLO {"v":2}\r\n'
GRPC_JOB = {
    "id": "a", "job_type": "add", "args_list": [1, "a", {"k": [None]}], "reserve_for": "60s", "retries": 1, "priority": 9,
    "backoff": {"exponential": {"first": "1s", "base": 2}, "max_age": "60s"}, "expires_at": FUTURE, "track": "60s",
    "unique": {"window": "1s", "key": "k"}, "limit": {"key": "k", "concurrency": 1}, "fairness_key": "k",
}  # fmt: skip


def command(verb: str, argument: Any = None, /, **fields: Any) -> str:
    return f"{verb} {json.dumps(argument or fields, separators=(',', ':'))}"


def job(jid: str = "a", **fields: Any) -> dict[str, Any]:
    return {"jid": jid, "jobtype": "add", "args": [1, -2.5e3, "é\n", {"k": [None]}], **fields}


def call(method: str, *messages: dict[str, Any], stream: int = 1) -> bytes:
    """Return the steps of a call to the Queue service. Only a `Work` stream stays open."""
    flags = h2.END_STREAM * (method != "Work")
    kind = getattr(pb, f"{method}Request")
    head = request2(f"/fastcore.tasks.v1.Queue/{method}", GRPC, "te: trailers", method="POST", stream=stream)
    contents = (ParseDict(message, kind()).SerializeToString().decode("latin-1") for message in messages)
    return steps("g", head, *(frame(h2.DATA, content, flags, stream) for content in contents))


def accepts(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


def encode_line(payload: bytes) -> bytes:
    return payload + b"\r\n"


class Broker(Target):
    identifier = rb"\$\d+\r\n([\w-]+)\r\n"

    def start(self) -> None:
        port, grpc, shared, protected = free_ports(4)
        limits = "limits: {line_bytes: 64KB, result_bytes: 16KB, jobs: 50, crashes: 2}"
        control = self.launch_service(
            "tasks", f"listen: 127.0.0.1:{port}\ngrpc: 127.0.0.1:{grpc}\ndata: open\n{limits}"
        )
        self.launch_with_postgres("tasks", f"listen: 127.0.0.1:{shared}\nstore: $STORE\n{limits}")
        pki = Pki(self.directory)
        tls = f"tls: {{certificate: {pki.pem}, key: {pki.pem}}}"
        self.launch_service("tasks", f"listen: 127.0.0.1:{protected}\ndata: protected\npassword: {SECRET}\n{tls}")
        eventually(lambda: accepts(grpc), "the gRPC server to listen", WAIT_SECONDS)
        self._port = port
        self._used = set[int]()

        def connect_shared(hello: bytes) -> socket.socket:
            self._used.add(shared)  # A flush of PostgreSQL takes too long to follow the other inputs too.
            return connect(shared, first=hello)

        self.endpoints = {
            "w": Endpoint(partial(connect, port, first=WORKER), encode_line),
            "c": Endpoint(partial(connect, port, first=PRODUCER), encode_line),
            "v": Endpoint(partial(connect_shared, WORKER), encode_line),
            "b": Endpoint(partial(connect_shared, PRODUCER), encode_line),
            "g": Endpoint(partial(connect, grpc, first=h2.PREFACE + SETTINGS_FRAME), encode_grpc),
            "h": Endpoint(partial(connect, port), encode_line),
            "p": Endpoint(partial(connect, protected, pki.client()), encode_line),
            "m": Endpoint(partial(connect, control), encode_http1),
        }

    def reset(self) -> None:
        for port in (self._port, *self._used):
            with connect(port, first=PRODUCER + b"FLUSH\r\n") as sock, sock.makefile("rb") as replies:
                _, _, reply = (replies.readline() for _ in range(3))
                assert reply == b"+OK\r\n", reply
        self._used.clear()

    def seeds(self) -> Iterator[Seed]:
        for data, expected in self._job_protocol():
            yield data, expected
            if data.startswith((SEPARATOR + b"w", SEPARATOR + b"c")):
                yield (
                    data.replace(SEPARATOR + b"w", SEPARATOR + b"v").replace(SEPARATOR + b"c", SEPARATOR + b"b"),
                    expected,
                )
        yield from self._grpc()
        yield from self._http()
        yield from http_seeds("m", "/jobs", json.dumps(STEP))

    def _grpc(self) -> Iterator[Seed]:
        step = {"job_type": "step", "takes_result": True}
        enqueue = call("Enqueue", {"job": GRPC_JOB})
        worker = {"worker": {"id": "g", "queues": ["default"]}, "capacity": 2}
        failed = {"id": "a", "error_type": "E", "backtrace": ["b"], "retry_in": "0s"}
        for report in ({"done": [{"id": "a", "result": "MQ=="}]}, {"failed": [failed]}, {"released": [{"id": "a"}]}):
            yield enqueue + call("Work", worker, {"progress": [{"id": "a", "percent": 5}]}, report, stream=3), b"add"
        for path, valid, expected in (
            ("fastcore.tasks.v1.Queue/Enqueue", "\n\0", b"jobtype"),
            ("fastcore.tasks.v1.Queue/Work", "\x10\1", b"worker"),
            ("grpc.health.v1.Health/Check", "", b"\0\2\x08"),
            ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", "\x3a\0", b"v1.Queue"),
        ):
            head = request2(f"/{path}", GRPC, "te: trailers", method="POST")
            yield steps("g", head, frame(h2.DATA, valid, h2.END_STREAM)), expected
            yield steps("g", head, frame(h2.DATA, "\xff", h2.END_STREAM)), b"parsing"
        many = call("EnqueueMany", {"jobs": [GRPC_JOB, GRPC_JOB, step]})
        yield many + call("GetJob", {"id": "a"}, stream=3) + call("Cancel", {"ids": ["a", "none"]}, stream=5), b"none"
        graph = [{"job": GRPC_JOB | {"unique": None}}, {"job": step, "after": 0}, {"join": {"steps": [0, 1]}}]
        calls = (
            call(f"{verb}Workflow", {"id": "flow"}, stream=n) for n, verb in ((3, "Get"), (5, "Resume"), (7, "Cancel"))
        )
        yield call("EnqueueWorkflow", {"id": "flow", "steps": graph}) + b"".join(calls), b"flow"

    def _http(self) -> Iterator[Seed]:
        posted = request("/jobs", JSON, "Idempotency-Key: k", body=json.dumps(job(custom=OPTIONS[0])))
        for path in ("/jobs/a", "/jobs?state=ready&limit=1", "/history?limit=1", "/queues/default", "/statistics"):
            yield steps("m", posted, request(path)), b" 200 "
        for method, path, body in (
            ("PUT", "/queues/default/limit", {"concurrency": 1}),
            ("PUT", "/schedules/n", {"every": 60, "job": STEP}),
            ("POST", "/bulk/discard", {"state": "ready", "jobtype": "add"}),
        ):
            yield steps("m", request(path, JSON, body=json.dumps(body), method=method)), b"1.1 20"

    def _job_protocol(self) -> Iterator[Seed]:
        push = command("PUSH", job(custom={"track": 60}))
        ack = command("ACK", jid="a")
        error = {"jid": "a", "errtype": "E", "message": "m", "backtrace": ["b"]}
        fail = command("FAIL", error)
        fetched = b"fencing_token"
        hello = command("HELLO", v=2, wid="x", hostname="h", pid=1, labels=["l"], holds=["a"], epoch=1, beat_timeout=15)
        yield steps("p", command("HELLO", v=2, pwdhash="00"), action=SPLIT), b"-ERR"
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
                steps("w", push, fetch)
                + steps("c", "TRACK WAIT a")
                + steps("w", report, 'TRACK MANY ["a"]', 'TRACK STATES ["a"]', "TRACK LATEST a"),
                b"state",
            )
        progress = command("TRACK SET", jid="a", percent=5, desc="d", reserve_until=FUTURE)
        yield (
            steps(
                "w",
                push,
                "FETCH",
                progress,
                command("CHECKPOINT", jid="a", token=1, name="s", result=[1]),
                "TRACK GET a",
                "CANCEL a",
                command("CANCELLED", known=[], wait=0),
            ),
            b"told",
        )
        yield steps("w", push, 'CANCEL ["a"]', command("WATCH", jids=["a", "b"], wait=0), 'UNWATCH ["b"]'), b"unknown"
        notifying = command("PUSH", job(custom={"notify": True}))
        listings = "WORKERS", command("JOBS", state="ready", queue="default", limit=5)
        yield steps("w", notifying, *listings, command("REVOKE", jids=["a", "b"], seconds=1)), b"blocked"
        limit = command("QUEUE LIMIT default", concurrency=1, rate=5, per=1)
        queue = "QUEUE PAUSE *", "QUEUE LATENCY default", "QUEUE RESUME default", "QUEUE REMOVE default"
        yield steps("w", limit, push, *queue, command("SCALE", queues=["default"])), b"startable"
        yield steps("w", command("BATCH NEW", success=STEP)), b"workflow"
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

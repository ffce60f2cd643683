"""Conversations through the server API and the webhooks, for the comparison with Centrifugo."""

import json
import time
from typing import Any

from tests.realtime.support.conversation import Conversation, Steps
from tests.realtime.support.process import KEY
from tests.support.waiting import eventually

FAILURES: dict[str, Any] = {
    "error": {"error": {"code": 1000, "message": "no"}},
    "temporary error": {"error": {"code": 1001, "message": "later", "temporary": True}},
    "disconnect": {"disconnect": {"code": 4501, "reason": "go away"}},
    "empty result": {"result": {}},
    "empty reply": {},
    "malformed reply": b"<html>",
    "status 403": 403,
    "status 500": 500,
}


def api_publish(talk: Conversation) -> Steps:
    requests: dict[str, dict[str, Any]] = {
        "ordinary": {"data": {"a": 1}},
        "tags": {"data": 2, "tags": {"kind": "a"}},
        "base64": {"b64data": "eyJhIjozfQ=="},
        "skip_history": {"data": 4, "skip_history": True},
        "idempotency key": {"data": 5, "idempotency_key": "key"},
        "repeated key": {"data": 6, "idempotency_key": "key"},
        "last": {"data": "last"},
    }
    for channel in ("sent", "chat:sent"):
        client = talk.connect("ann")
        client.command("subscribe", channel=channel)
        for name, request in requests.items():
            yield f"{channel}, {name}", talk.api("publish", channel=channel, **request)
        received = [client.push()]
        while received[-1]["pub"]["data"] != "last":
            received.append(client.push())
        yield f"{channel}, received", received
    yield "broadcast", talk.api("broadcast", channels=["wide", "chat:wide", "unknown:wide"], data=1)
    commands = [
        {"publish": {"channel": "chat:batched", "data": 1}},
        {"publish": {"channel": "unknown:batched", "data": 1}},
        {"history": {"channel": "chat:batched", "limit": -1}},
    ]
    yield "batch", talk.api("batch", commands=commands)


def versions(talk: Conversation) -> Steps:
    for channel in ("versioned", "chat:versioned"):
        client = talk.connect("ann")
        client.command("subscribe", channel=channel)
        for data, version, sequence in (("first", 2, "a"), ("outdated", 1, "a"), ("restarted", 1, "b")):
            reply = talk.api("publish", channel=channel, data=data, version=version, version_epoch=sequence)
            yield f"{channel}, {data}", reply
        yield f"{channel}, received", [client.push()["pub"]["data"] for _ in range(2)]


def api_errors(talk: Conversation) -> Steps:
    for method in ("publish", "history", "history_remove", "presence", "presence_stats", "subscribe", "unsubscribe"):
        for channel in ("", "unknown:a", "closed:a"):
            yield f"{method} in {channel!r}", talk.api(method, channel=channel, data=1, user="nobody")
    yield "publish without data", talk.api("publish", channel="a")
    yield "publish null", talk.api("publish", channel="a", data=None)
    yield "publish to a long channel", talk.api("publish", channel="a" * 256, data=1)
    yield "invalid base64", talk.api("publish", channel="a", b64data="?")
    yield "wrong type", talk.api("publish", channel=1, data=1)
    yield "broadcast without channels", talk.api("broadcast", data=1)
    yield "empty batch", talk.api("batch", commands=[])
    yield "unknown method", talk.api("dance")
    yield "subscribe without user", talk.api("subscribe", channel="a")
    body = json.dumps({"channel": "unknown:a", "data": 1})
    yield "malformed JSON", talk.post("/api/publish", "{", {"X-API-Key": KEY})
    yield "no key", talk.post("/api/publish", body, {})
    yield "wrong key", talk.post("/api/publish", body, {"X-API-Key": "wrong"})
    yield "key in Authorization", talk.post("/api/publish", body, {"Authorization": f"apikey {KEY}"})
    yield "key in the query", talk.post(f"/api/publish?api_key={KEY}", body, {})
    yield "error mode", talk.post("/api/publish", body, {"X-API-Key": KEY, "X-Centrifugo-Error-Mode": "transport"})
    old_format = json.dumps({"method": "publish", "params": {"channel": "chat:old", "data": 1}})
    yield "old format", talk.post("/api", old_format, {"X-API-Key": KEY})


def history(talk: Conversation) -> Steps:
    channel = "chat:history"
    client = talk.connect("ann")
    unused = talk.api("history", channel=channel, limit=-1)
    yield "unused channel", unused
    talk.api("publish", channel=channel, data=1)
    request = {"recover": True, "epoch": unused["result"]["epoch"]}
    yield "recovery from there", talk.connect("ann").command("subscribe", channel=channel, **request)
    for number in range(2, 8):
        epoch = talk.api("publish", channel=channel, data=number)["result"]["epoch"]
    queries: dict[str, dict[str, Any]] = {"no limit": {}, "other epoch": {"since": {"offset": 4, "epoch": "other"}}}
    for reverse in (False, True):
        for limit in (-1, 2):
            query = {"limit": limit, "reverse": reverse}
            queries[f"limit {limit}, reverse {reverse}"] = query
            for offset in (0, 1, 4, 7):
                since = {"offset": offset, "epoch": epoch}
                queries[f"limit {limit}, reverse {reverse}, since {offset}"] = {**query, "since": since}
    for name, query in queries.items():
        yield f"API, {name}", talk.api("history", channel=channel, **query)
        yield f"client, {name}", client.command("history", channel=channel, **query)


def history_removal(talk: Conversation) -> Steps:
    channel = "chat:removed"
    client = talk.connect("ann")
    client.command("subscribe", channel=channel)
    server_side = talk.connect("bob", channels=[channel])
    epoch = talk.api("publish", channel=channel, data=1)["result"]["epoch"]
    yield "remove", talk.api("history_remove", channel=channel)
    yield "history", talk.api("history", channel=channel, limit=-1)
    yield "publish", talk.api("publish", channel=channel, data=2)
    yield "received", [subscriber.push() for subscriber in (client, client, server_side, server_side)]
    for offset in (0, 1):
        request = {"recover": True, "offset": offset, "epoch": epoch}
        yield f"recover from {offset}", talk.connect("ann").command("subscribe", channel=channel, **request)
    yield "unused channel", talk.api("history_remove", channel="chat:never-used")


def history_expiry(talk: Conversation) -> Steps:
    def oldest() -> Any:
        return talk.api("history", channel="brief:busy", limit=1)["result"]["publications"][0]["data"]

    def has_quiet_channel_expired() -> bool:
        talk.api("publish", channel="brief:busy", data="later")
        return not talk.api("history", channel="brief:quiet", limit=1)["result"].get("publications")

    talk.api("publish", channel="brief:busy", data="first")
    talk.api("publish", channel="brief:quiet", data="first")
    eventually(has_quiet_channel_expired, "history_ttl has passed")
    yield "oldest publication of a busy channel", oldest()
    yield "quiet channel", talk.api("history", channel="brief:quiet", limit=-1)


def api_commands(talk: Conversation) -> Steps:
    client = talk.connect("cleo")
    channel = "chat:commanded"
    talk.api("publish", channel=channel, data=0)
    yield "subscribe", [talk.api("subscribe", user="cleo", channel=channel, data={"a": 1}, info=2), client.push()]
    yield "presence", talk.api("presence", channel=channel)
    talk.api("publish", channel=channel, data=1)
    yield "publication", client.push()
    yield "unsubscribe", [talk.api("unsubscribe", user="cleo", channel=channel), client.push()]
    client.command("subscribe", channel="chosen")
    yield (
        "unsubscribe from the client's choice",
        [talk.api("unsubscribe", user="cleo", channel="chosen"), client.push()],
    )
    yield "refresh", [talk.api("refresh", user="cleo", expire_at=int(time.time()) + 1200), client.push()]
    yield "refresh as expired", [talk.api("refresh", user="cleo", expired=True), client.push()]
    client = talk.connect("dora")
    yield "refresh into the past", [talk.api("refresh", user="dora", expire_at=1), client.push()]
    kept, first, second = (talk.connect("emil") for _ in range(3))
    yield "disconnect a client", [talk.api("disconnect", user="emil", client=first.id), first.push()]
    request = {"whitelist": [kept.id], "disconnect": {"code": 4000, "reason": "moved"}}
    yield "disconnect with a code", [talk.api("disconnect", user="emil", **request), second.push()]
    yield "whitelisted client", kept.command("subscribe", channel="chosen")
    talk.api("subscribe", user="emil", channel="chosen")
    talk.api("publish", channel="chosen", data=1)
    yield "push after a second subscribe", sorted(kept.push())
    yield "disconnect nobody", talk.api("disconnect", user="nobody")


def connect_webhook(talk: Conversation) -> Steps:
    results = {
        "user": {"user": "ann"},
        "guest": {"user": ""},
        "data and channels": {"user": "ann", "data": {"a": 1}, "channels": ["a"], "subs": {"chat:b": {"data": 2}}},
        "expiry": {"user": "ann", "expire_at": int(time.time()) + 600},
        "past expiry": {"user": "ann", "expire_at": 1},
        "numeric user": {"user": 42},
    }
    for name, response in (FAILURES | {name: {"result": result} for name, result in results.items()}).items():
        talk.backend.responses["/connect"] = response
        yield name, talk.first_reply()
    talk.open(Cookie="session=1").command("connect", name="app", version="1.2", data={"a": 1})
    yield "request", talk.webhook_request()


def command_webhooks(talk: Conversation) -> Steps:
    talk.backend.responses["/connect"] = {"result": {"user": "ann", "meta": {"plan": "free"}}}
    requests = {"subscribe": {"channel": "hooked:a"}, "publish": {"channel": "hooked:a"}, "rpc": {"method": "add"}}
    for kind, request in requests.items():
        for name, response in (FAILURES | {"data": {"result": {"data": {"b": 2}}}}).items():
            talk.backend.responses[f"/{kind}"] = response
            client = talk.open(Cookie="session=1")
            client.command("connect")
            yield f"{kind}, {name}", client.command(kind, **request, data={"a": 1})
        yield f"{kind}, request", talk.webhook_request()
    talk.backend.responses["/subscribe"] = {"result": {"info": {"role": "guest"}}}
    client.command("subscribe", channel="hooked:b")
    for name, result in {"unchanged": {}, "replaced": {"data": 2}, "not stored": {"skip_history": True}}.items():
        talk.backend.responses["/publish"] = {"result": result}
        client.command("publish", channel="hooked:b", data=1)
        yield f"publication, {name}", client.push()


CONVERSATIONS = [
    api_publish,
    versions,
    api_errors,
    history,
    history_removal,
    history_expiry,
    api_commands,
    connect_webhook,
    command_webhooks,
]

"""Conversations in the client protocol, for the comparison with Centrifugo. Each uses channels of its own."""

import time
from typing import Any

from tests.realtime.support.conversation import Conversation, Steps
from tests.realtime.support.tokens import signed
from tests.realtime.support.wire_client import WIRE_FORMATS, WireClient

DISTANT = 9_999_999_999


def connection_tokens(talk: Conversation) -> Steps:
    now = int(time.time())
    tokens = {
        "ordinary": signed(sub="ann"),
        "without expiry": signed(sub="ann", exp=None),
        "without user": signed(),
        "distant expiry": signed(sub="ann", exp=DISTANT),
        "expired": signed(-600, sub="ann"),
        "expired within the leeway": signed(-5, sub="ann"),
        "not valid yet": signed(sub="ann", nbf=now + 600),
        "own expire_at": signed(sub="ann", expire_at=now + 1200),
        "expire_at of 0": signed(sub="ann", expire_at=0),
        "past expire_at": signed(sub="ann", expire_at=now - 600),
        "numeric user": signed(sub=42),
        "for a subscription": signed(sub="ann", channel="news"),
        "wrong signature": signed(sub="ann")[:-8] + "A" * 8,
        "malformed": "abc",
        "channels": signed(sub="ann", channels=["assigned", "chat:assigned"]),
        "subs": signed(sub="ann", subs={"assigned": {"data": {"a": 1}}}),
        "unknown namespace": signed(sub="ann", channels=["unknown:a"]),
        "too many channels": signed(sub="ann", channels=[f"many-{number}" for number in range(20)]),
    }
    for name, token in tokens.items():
        yield name, talk.first_reply(token=token)
    yield "allowed origin", talk.first_reply("https://app.example", token=signed(sub="ann"))
    yield "forbidden origin", talk.first_reply("https://other.example", token=signed(sub="ann"))


def connection_refresh(talk: Conversation) -> Steps:
    tokens = {
        "ordinary": signed(1200, sub="ann"),
        "distant expiry": signed(sub="ann", exp=DISTANT),
        "without expiry": signed(sub="ann", exp=None),
        "expired": signed(-600, sub="ann"),
        "another user": signed(sub="bob"),
        "other channels": signed(sub="ann", channels=["added"]),
        "malformed": "abc",
        "empty": "",
    }
    for name, token in tokens.items():
        reply = talk.connect("ann").command("refresh", token=token)
        reply.get("refresh", {}).pop("client", None)  # The ID cannot change, and Centrifugo does not repeat it.
        yield name, reply


def subscription_tokens(talk: Conversation) -> Steps:
    tokens = {
        "ordinary": signed(sub="ann", channel="$private"),
        "without expiry": signed(sub="ann", channel="$private", exp=None),
        "distant expiry": signed(sub="ann", channel="$private", exp=DISTANT),
        "expired": signed(-600, sub="ann", channel="$private"),
        "another channel": signed(sub="ann", channel="$other"),
        "another user": signed(sub="bob", channel="$private"),
        "for a connection": signed(sub="ann"),
        "malformed": "abc",
        "empty": "",
    }
    for name, token in tokens.items():
        yield f"subscribe, {name}", talk.connect("ann").command("subscribe", channel="$private", token=token)
        client = talk.connect("ann")
        client.command("subscribe", channel="$private", token=tokens["ordinary"])
        yield f"refresh, {name}", client.command("sub_refresh", channel="$private", token=token)
    yield "refresh, unsubscribed", talk.connect("ann").command("sub_refresh", channel="$private", token="abc")


def permissions(talk: Conversation) -> Steps:
    channels = ["open", "closed:a", "members:a", "chat:a", "chat:a#ann,bob", "chat:a#bob", "$chat:a", "unknown:a"]
    for user in ("ann", ""):
        for channel in channels:
            client = talk.connect(user)
            for stage in ("before", "after"):
                for kind in ("publish", "history", "presence", "presence_stats"):
                    reply = client.command(kind, channel=channel, data={})
                    yield f"{user or 'guest'}, {channel}, {kind} {stage} subscribe", reply.get("error", "allowed")
                reply = client.command("subscribe", channel=channel)
                yield f"{user or 'guest'}, {channel}, subscribe {stage} subscribe", reply.get("error", "allowed")


def invalid_commands(talk: Conversation) -> Steps:
    commands: dict[str, tuple[str, dict[str, Any]]] = {
        "second connect": ("connect", {}),
        "unknown command": ("dance", {}),
        "unknown field": ("subscribe", {"channel": "a", "colour": 1}),
        "wrong type": ("subscribe", {"channel": 1}),
        "long channel": ("subscribe", {"channel": "a" * 256}),
        "channel that is not ASCII": ("subscribe", {"channel": "größe"}),
        "channel that matches the pattern": ("subscribe", {"channel": "digits:12"}),
        "channel that partly matches the pattern": ("subscribe", {"channel": "digits:12a"}),
        "channel that does not match the pattern": ("subscribe", {"channel": "digits:a"}),
        "unknown delta type": ("subscribe", {"channel": "a", "delta": "other"}),
        "unsubscribe without subscription": ("unsubscribe", {"channel": "a"}),
        "publish without data": ("publish", {"channel": "a"}),
        "large message": ("publish", {"channel": "a", "data": "x" * 70_000}),
        "send": ("send", {"data": 1}),
    }
    for kind in ("subscribe", "unsubscribe", "publish", "history", "presence", "presence_stats"):
        commands[f"{kind} without channel"] = (kind, {"data": 1})
    for name, (kind, request) in commands.items():
        yield name, talk.connect("ann").command(kind, **request)
    yield "subscribe before connect", talk.open().command("subscribe", channel="a")
    yield "malformed JSON", talk.connect("ann").send("{")
    yield "command without ID", talk.connect("ann").send('{"subscribe":{"channel":"a"}}')
    client = talk.connect("ann")
    yield "channel limit", [client.command("subscribe", channel=f"limited-{number}") for number in range(10)]


def publications(talk: Conversation) -> Steps:
    for channel in ("published", "chat:published"):
        ann = talk.connect("ann", info={"name": "Ann"})
        token = signed(sub="ann", channel=channel, info={"role": "host"})
        yield f"{channel}, subscribe", ann.command("subscribe", channel=channel, token=token)
        for data in ({"a": [1, None]}, "größe \u2603", 1.5, 2**63, False, []):
            yield f"{channel}, publish {data}", [ann.command("publish", channel=channel, data=data), ann.push()]
        talk.connect("bob").command("publish", channel=channel, data="from outside")
        yield f"{channel}, other publisher", ann.push()
        yield f"{channel}, history", ann.command("history", channel=channel, limit=2)
        yield f"{channel}, unsubscribe", ann.command("unsubscribe", channel=channel)


def recovery(talk: Conversation) -> Steps:
    channel = "chat:recovered"
    first = talk.connect("ann").command("subscribe", channel=channel)
    yield "first subscription", first
    epoch = first["subscribe"]["epoch"]

    def recover(**request: Any) -> Any:
        return talk.connect("ann").command("subscribe", channel=channel, recover=True, **request)

    yield "empty channel", recover(epoch=epoch)
    for number in range(1, 8):
        talk.api("publish", channel=channel, data=number)
    for offset in (0, 1, 2, 6, 7, 8):
        yield f"offset {offset}", recover(offset=offset, epoch=epoch)
    yield "other epoch", recover(offset=6, epoch="other")
    yield "no epoch", recover(offset=6)
    yield "error on request", recover(offset=1, epoch=epoch, flag=2)
    subs = {channel: {"recover": True, "offset": 5, "epoch": epoch}}
    yield "server-side", talk.first_reply(token=signed(sub="ann", channels=[channel]), subs=subs)
    for option in ("recoverable", "positioned"):
        yield f"{option} on request", talk.connect("ann").command("subscribe", channel="members:r", **{option: True})
    yield "without history", talk.connect("ann").command("subscribe", channel="plain", recover=True, recoverable=True)


def cache_recovery(talk: Conversation) -> Steps:
    def subscribe(**request: Any) -> Any:
        return talk.connect("ann").command("subscribe", channel="price:a", **request)

    yield "empty channel", subscribe(recover=True)
    for number in (1, 2, 3):
        position = talk.api("publish", channel="price:a", data=number)["result"]
    yield "new subscriber", subscribe()
    yield "without position", subscribe(recover=True)
    yield "behind", subscribe(recover=True, offset=1, epoch=position["epoch"])
    yield "up to date", subscribe(recover=True, **position)
    yield "other epoch", subscribe(recover=True, offset=3, epoch="other")


def tag_filters(talk: Conversation) -> Steps:
    channel = "chat:filtered"
    wanted = {"key": "kind", "cmp": "eq", "val": "wanted"}
    client = talk.connect("ann")
    epoch = client.command("subscribe", channel=channel, tf=wanted)["subscribe"]["epoch"]
    for kind in ("other", "wanted", "other"):
        talk.api("publish", channel=channel, data=kind, tags={"kind": kind})
    yield "live", client.push()
    for offset in (0, 2):
        request = {"tf": wanted, "recover": True, "offset": offset, "epoch": epoch}
        yield f"recovered from {offset}", talk.connect("ann").command("subscribe", channel=channel, **request)
    yield "not allowed", talk.connect("ann").command("subscribe", channel="plain", tf=wanted)
    yield "invalid", talk.connect("ann").command("subscribe", channel=channel, tf={"cmp": "other"})


def presence(talk: Conversation) -> Steps:
    channel = "chat:present"
    clients = [talk.connect(user, info={"name": user}) for user in ("ann", "ann", "bob", "")]
    for kind in ("presence", "presence_stats"):
        yield f"empty {kind}", [clients[0].command(kind, channel=channel), talk.api(kind, channel=channel)]
    for client, user in zip(clients, ("ann", "ann", "bob", ""), strict=True):
        client.command("subscribe", channel=channel, token=signed(sub=user, channel=channel, info=[user]))
    for kind in ("presence", "presence_stats"):
        yield kind, [clients[0].command(kind, channel=channel), talk.api(kind, channel=channel)]
    clients[2].command("unsubscribe", channel=channel)
    yield "after unsubscribe", clients[2].command("presence_stats", channel=channel)


def wire_formats(talk: Conversation) -> Steps:
    for wire in WIRE_FORMATS:
        channel = f"chat:{wire}"
        with WireClient(talk.port, wire, token=signed(sub="ann", info="Ann")) as client:
            yield f"{wire}, connect", client.connect_result
            yield f"{wire}, subscribe", client.command("subscribe", channel=channel)
            yield f"{wire}, publish", client.command("publish", channel=channel, data=client.payload({"b": "ö"}))
            yield f"{wire}, publication", client.push()
            yield f"{wire}, history", client.command("history", channel=channel, limit=-1)
            yield f"{wire}, error", client.command("subscribe", channel="unknown:a")


CONVERSATIONS = [
    connection_tokens,
    connection_refresh,
    subscription_tokens,
    permissions,
    invalid_commands,
    publications,
    recovery,
    cache_recovery,
    tag_filters,
    presence,
    wire_formats,
]

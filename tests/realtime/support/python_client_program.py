"""Drives unmodified centrifuge-python clients with the line protocol of npm/centrifuge_clients.js.

This program runs with each release's own dependencies, so it imports nothing from the project.
"""

import asyncio
import dataclasses
import itertools
import json
import re
import sys
from collections.abc import Callable
from typing import Any

import centrifuge

DURATIONS = ("timeout", "maxServerPingDelay", "minReconnectDelay", "maxReconnectDelay")
NUMBERS = itertools.count(1)
clients: dict[int, Any] = {}
protobuf_clients: set[int] = set()
callbacks: dict[int, asyncio.Future[Any]] = {}


def write(**line: Any) -> None:
    print(json.dumps(line), flush=True)


def snake_case(name: str) -> str:
    return re.sub("[A-Z]", lambda capital: "_" + capital[0].lower(), name)


def encode_payload(client: int, value: Any) -> Any:
    if client not in protobuf_clients:
        return value
    if isinstance(value, dict) and "hex" in value:
        return bytes.fromhex(value["hex"])
    return json.dumps(value, ensure_ascii=False).encode()


def to_json(value: Any) -> Any:
    """Convert an event or a result to the shape that centrifuge-js gives it."""
    if isinstance(value, bytes):
        try:
            return json.loads(value.decode())
        except ValueError:
            return {"hex": value.hex()}
    if isinstance(value, Exception):
        return {"code": getattr(value, "code", 0), "message": getattr(value, "message", repr(value))}
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if isinstance(value, dict):
        return {key: to_json(item) for key, item in value.items()}
    if not dataclasses.is_dataclass(value):
        return value
    fields = {
        re.sub("_(.)", lambda word: word[1].upper(), name): to_json(item)
        for name, item in vars(value).items()
        if item is not None
    }
    return fields.pop("pub", {}) | fields


class EventForwarder:
    """The event handler of a client or a subscription."""

    def __init__(self, source: dict[str, Any]):
        self._source = source
        self.deltas = 0

    def __getattr__(self, name: str) -> Callable[[Any], Any]:
        async def forward(context: Any) -> None:
            if name == "on_publication":
                self.deltas += context.pub.delta
            write(**self._source, event=name.removeprefix("on_"), context=to_json(context))

        return forward


forwarders: dict[tuple[int, str], EventForwarder] = {}


def keyword_arguments(options: dict[str, Any], source: dict[str, Any]) -> dict[str, Any]:
    async def get_token(channel: str = "") -> Any:
        number = next(NUMBERS)
        callbacks[number] = asyncio.get_running_loop().create_future()
        write(callback=number, **source, **{"for": "getToken"}, context={"channel": channel})
        return await callbacks[number]

    converters: dict[str, Callable[[Any], Any]] = {
        "getToken": lambda _: get_token,
        "data": lambda value: encode_payload(source["client"], value),
        "delta": lambda value: centrifuge.DeltaType(value),
        "tagsFilter": lambda value: centrifuge.FilterNode(value),
        **dict.fromkeys(DURATIONS, lambda milliseconds: milliseconds / 1000),
    }
    events = EventForwarder(source)
    forwarders[source["client"], source.get("channel", "")] = events
    converted = {snake_case(name): converters.get(name, lambda same: same)(value) for name, value in options.items()}
    return {"events": events, **converted}


async def invoke(client: int, channel: str, method: str, arguments: list[Any]) -> Any:
    if method == "deltaStats":
        return {"numDeltaPayloads": forwarders[client, channel].deltas}
    function = getattr(clients[client].get_subscription(channel) if channel else clients[client], snake_case(method))
    if method == "history":
        options = arguments[0]
        if "since" in options:
            options["since"] = centrifuge.StreamPosition(**options["since"])
        return await function(**options)
    if method in ("publish", "rpc"):
        arguments[-1] = encode_payload(client, arguments[-1])
    return await function(*arguments)


async def call(command: dict[str, Any]) -> None:
    try:
        result = await invoke(command["client"], command.get("channel", ""), command["method"], command["arguments"])
    except Exception as error:
        write(call=command["call"], error=to_json(error))
    else:
        write(call=command["call"], result=to_json(result))


def make(command: dict[str, Any]) -> None:
    client = command["client"]
    options = command["make"]["options"]
    if channel := command.get("channel"):
        clients[client].new_subscription(channel, **keyword_arguments(options, {"client": client, "channel": channel}))
        return
    if options.pop("encoding", "json") == "protobuf":
        protobuf_clients.add(client)
    clients[client] = centrifuge.Client(
        command["make"]["url"],
        use_protobuf=client in protobuf_clients,
        **keyword_arguments({"minReconnectDelay": 20, "maxReconnectDelay": 200} | options, {"client": client}),
    )


async def main() -> None:
    calls = []  # The event loop keeps only weak references to tasks.
    while line := await asyncio.to_thread(sys.stdin.readline):
        command = json.loads(line)
        if "callback" in command:
            if not callbacks[command["callback"]].cancelled():
                callbacks[command["callback"]].set_result(command["result"])
        elif "make" in command:
            make(command)
        else:
            calls.append(asyncio.create_task(call(command)))


if __name__ == "__main__":
    asyncio.run(main())

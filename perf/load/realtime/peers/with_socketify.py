"""Broadcast server on socketify. uWebSockets handles topics, sockets and frames in C++."""

import sys
from typing import Any

from socketify import App, AppListenOptions, OpCode

app = App()


def publish(ws: Any, message: str, opcode: OpCode) -> None:
    app.publish("all", message, opcode)


app.ws("/", {"open": lambda ws: ws.subscribe("all"), "idle_timeout": 120})
app.ws("/publish", {"message": publish, "idle_timeout": 120})
app.listen(AppListenOptions(port=int(sys.argv[1]), host="127.0.0.1"))
app.run()

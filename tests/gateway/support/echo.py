"""An upstream that shows a test the request that it received."""

import json

from tests.support.http1 import Fields, Message, Wire, build_response


def echo_requests(wire: Wire) -> None:
    """Respond to each request with its head as JSON. Each X-Reply header of the request is a response header line."""
    while True:
        request = wire.read_request()
        if request["upgrade"]:
            wire.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            wire.send(wire.read(4))
            return
        wire.send(build_response(json.dumps([request.start, request.fields]).encode(), *request.fields.all("x-reply")))


def echoed(response: Message) -> Message:
    """Return the request in a response of `echo_requests`."""
    assert response.status == 200, response
    start, fields = json.loads(response.body)
    return Message(start, Fields(map(tuple, fields)))

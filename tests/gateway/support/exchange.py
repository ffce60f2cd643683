"""Sends one HTTP/1 request through the gateway to an upstream that the test controls."""

from tests.support.http1 import Message, Wire
from tests.support.upstream import OK_RESPONSE, RawUpstream


def exchange(
    client: Wire, upstream: RawUpstream, request: bytes, reply: bytes = OK_RESPONSE
) -> tuple[Message, Message]:
    """Run one exchange. Return the request that the upstream received and the response that the client received."""
    client.send(request)
    with upstream.accept() as target:
        forwarded = target.read_request()
        target.send(reply)
        method = request.split(b" ")[0].decode()
        return forwarded, client.read_response(method)

"""Endpoints for trying out the gateway: request echo, large responses and slow responses."""

import time
from collections.abc import Iterator

import falcon

BYTES_MAX = 1 << 30
CHUNK = b"0123456789abcdef" * 4096


class Echo:
    """Returns the request as the application received it, which shows rewrites and forwarded headers."""

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {"method": req.method, "path": req.path, "query": req.query_string, "headers": dict(req.headers)}

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        size = 0
        while chunk := req.stream.read(65536):
            size += len(chunk)
        resp.media = {"method": req.method, "path": req.path, "body_bytes": size}

    on_put = on_post


class Bytes:
    """Returns a response body of the requested size."""

    def on_get(self, req: falcon.Request, resp: falcon.Response, size: int) -> None:
        if size > BYTES_MAX:
            raise falcon.HTTPBadRequest(description=f"the requested response size must be at most {BYTES_MAX} bytes")
        resp.content_type = "application/octet-stream"
        resp.content_length = size
        resp.stream = chunks(size)


def chunks(size: int) -> Iterator[bytes]:
    """Yield `size` bytes in chunks of 64 KB, so that a large response uses constant memory."""
    while size > 0:
        chunk = CHUNK[:size]
        size -= len(chunk)
        yield chunk


class Slow:
    """Streams a response over two seconds."""

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = "text/plain"
        resp.stream = lines()


def lines() -> Iterator[bytes]:
    """Yield ten lines, one every 200 ms."""
    for number in range(10):
        yield b"line %d\n" % number
        time.sleep(0.2)

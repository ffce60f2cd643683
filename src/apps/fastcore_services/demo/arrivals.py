"""What arrives behind a gateway, and answers that are large or slow."""

import time
from collections.abc import Iterator

import falcon

MOST_BYTES = 1 << 30
PIECE = b"0123456789abcdef" * 4096


class Echo:
    """The request as the application saw it: shows rewrites and forwarded fields."""

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = {"method": req.method, "path": req.path, "query": req.query_string, "headers": dict(req.headers)}

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        size = 0
        while piece := req.bounded_stream.read(65536):
            size += len(piece)
        resp.media = {"method": req.method, "path": req.path, "body_bytes": size}

    on_put = on_post


class Bytes:
    def on_get(self, req: falcon.Request, resp: falcon.Response, size: int) -> None:
        if size > MOST_BYTES:
            raise falcon.HTTPBadRequest(description=f"at most {MOST_BYTES} bytes")
        resp.content_type = "application/octet-stream"
        resp.content_length = size
        resp.stream = pieces(size)


def pieces(size: int) -> Iterator[bytes]:
    """`size` bytes in pieces of 64 KB, so that a large answer costs no memory."""
    while size > 0:
        piece = PIECE[:size]
        size -= len(piece)
        yield piece


class Slow:
    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = "text/plain"
        resp.stream = lines()


def lines() -> Iterator[bytes]:
    for number in range(10):
        yield b"line %d\n" % number
        time.sleep(0.2)

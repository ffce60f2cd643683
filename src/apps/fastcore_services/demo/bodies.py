"""Bodies of requests: JSON of a known shape."""

from typing import Any, TypeVar

import falcon
import msgspec

T = TypeVar("T")


def read(req: falcon.Request, kind: type[T], most: int = 16_384) -> T:
    """most: bytes. Only as application/json: a page of a foreign site cannot send that without asking first."""
    if (req.content_type or "").partition(";")[0].strip().lower() != falcon.MEDIA_JSON:
        raise falcon.HTTPUnsupportedMediaType(description="send Content-Type: application/json")
    data: Any = req.bounded_stream.read(most + 1)
    if len(data) > most:
        raise falcon.HTTPContentTooLarge(description=f"a body has at most {most} bytes")
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise falcon.HTTPBadRequest(description=str(error)) from None

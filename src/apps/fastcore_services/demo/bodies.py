"""Decoding and validation of JSON request bodies."""

import falcon
import msgspec

from fastcore_services.common.control.inputs import limit_body, read_bytes


def read[T](req: falcon.Request, kind: type[T], max_bytes: int = 16_384) -> T:
    """Decode the JSON request body into the type `kind`.

    Raises an HTTP error if the body is invalid (400), exceeds `max_bytes` (413) or is not application/json (415).

    Requiring application/json prevents CSRF, because it forces a CORS preflight.
    """
    media_type, _, _ = (req.content_type or "").partition(";")
    if media_type.strip().lower() != falcon.MEDIA_JSON:
        raise falcon.HTTPUnsupportedMediaType(description="the request must have Content-Type: application/json")
    limit_body(req, max_bytes)
    data = read_bytes(req)
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise falcon.HTTPBadRequest(description=str(error)) from None

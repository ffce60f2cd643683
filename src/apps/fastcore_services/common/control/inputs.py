"""Reads the query parameters and JSON bodies of requests, by the same types that the OpenAPI document shows."""

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, NamedTuple

import falcon
import msgspec


class Parameter(NamedTuple):
    """A query parameter or a header. `kind` is a type that msgspec can convert a string to."""

    description: str
    kind: Any = str
    default: Any = None
    required: bool = False


def integer(low: int, high: int | None = None) -> Any:
    """Return the type of the integers from `low` to `high`, inclusive."""
    return Annotated[int, msgspec.Meta(ge=low, le=high)]


def matching(pattern: str, description: str) -> msgspec.Meta:
    """Return an annotation for the strings that match all of `pattern`. Errors say "Expected `description`"."""
    # In Python, "$" also matches before a final line feed.
    return msgspec.Meta(pattern=f"^{pattern}$(?!\\n)", description=description)


def one_of(*names: str) -> msgspec.Meta:
    """Return an annotation which documents that an object must have exactly one of the members `names`."""
    return msgspec.Meta(extra_json_schema={"oneOf": [{"required": [name]} for name in names]})


def paging(size_max: int) -> dict[str, Parameter]:
    """Return the parameters of a listing that `link_next_page` continues."""
    return {
        "limit": Parameter("page size", integer(1, size_max), 100),
        "after": Parameter("cursor from the Link header of the previous response"),
    }


def link_next_page(req: falcon.Request, resp: falcon.Response, **cursor: str) -> None:
    """Add a Link header that repeats the request with the query parameters `cursor`."""
    resp.append_link(req.path + falcon.to_query_str({**req.params, **cursor}), "next")


def read_query(req: falcon.Request, declared: Mapping[str, Parameter]) -> dict[str, Any]:
    """Return the value of each declared parameter.

    Raises HTTP 400 for an invalid one, and for an unknown one, so that a misspelled filter does not select everything.
    """
    values = {name: parameter.default for name, parameter in declared.items() if not parameter.required}
    for name, text in req.params.items():
        if name not in declared:
            supported = ", ".join(declared) or "none"
            raise falcon.HTTPBadRequest(description=f"unknown query parameter {name!r}; supported: {supported}")
        try:
            values[name] = msgspec.convert(text, declared[name].kind, strict=False)
        except msgspec.ValidationError as error:
            reason = _explain(error, declared[name].kind)
            detail = f"the query parameter {name} is invalid: {reason} ({declared[name].description})"
            raise falcon.HTTPBadRequest(description=detail) from None
    if missing := declared.keys() - values.keys():
        raise falcon.HTTPBadRequest(description=f"the query parameter {min(missing)} is required")
    return values


def limit_body(req: falcon.Request, bytes_max: int) -> None:
    """Raise 413 if the body is announced to exceed `bytes_max`. `read_bytes` applies the limit to a chunked body."""
    req.context.body_bytes_max = bytes_max
    _check_size(req, req.content_length or 0)


def _check_size(req: falcon.Request, size: int) -> None:
    bytes_max = req.context.body_bytes_max
    if size > bytes_max:
        raise falcon.HTTPContentTooLarge(description=f"the request body must have at most {bytes_max} bytes")


def is_chunked(req: falcon.Request) -> bool:
    """Return whether the request has a body whose size is known only once it has been read (RFC 9112, 7.1)."""
    return "HTTP_TRANSFER_ENCODING" in req.env


def read_bytes(req: falcon.Request) -> bytes:
    """Return the request body, after `limit_body`. Raise 413 if it is too large."""
    if "body" not in req.context:  # The stream can be read only once, so keep the body for later calls.
        stream = req.stream if is_chunked(req) else req.bounded_stream  # The latter is empty without a Content-Length.
        req.context.body = stream.read(req.context.body_bytes_max + 1)
    body: bytes = req.context.body
    _check_size(req, len(body))
    return body


def read_body(req: falcon.Request) -> bytes:
    """Like `read_bytes`, but also raise 400 if the body is not valid UTF-8."""
    body = read_bytes(req)
    try:
        body.decode()
    except UnicodeDecodeError as error:
        raise falcon.HTTPBadRequest(description=f"the request body has invalid UTF-8 at byte {error.start}") from None
    return body


def decode_body[T](req: falcon.Request, kind: type[T], *, strict: bool = True) -> T:
    """Decode the JSON body as `kind`. Raise 400 with the path of the invalid field if that fails."""
    try:
        return msgspec.json.decode(read_body(req), type=kind, strict=strict)
    except (msgspec.DecodeError, RecursionError) as error:
        raise falcon.HTTPBadRequest(description=f"the request body is invalid: {_explain(error, kind)}") from None


def _explain(error: Exception, kind: Any) -> str:
    """Return the text of `error`. If it quotes a pattern in `kind`, the description of that string replaces it."""
    text = str(error)
    if "matching regex" in text:
        for pattern, description in _described_patterns(msgspec.json.schema(kind)):
            text = text.replace(f"`str` matching regex {pattern!r}", description)
    return text


def _described_patterns(schema: Any) -> Iterator[tuple[str, str]]:
    if isinstance(schema, dict):
        if schema.get("type") == "string" and "pattern" in schema and "description" in schema:
            yield schema["pattern"], schema["description"]
        schema = list(schema.values())
    if isinstance(schema, list):
        for part in schema:
            yield from _described_patterns(part)

"""Applies a route's JSON transform to the body of a request or a response. Does no I/O.

A transform may be all that keeps a member from the other side, so a body that cannot be transformed is refused.
"""

import operator
import re
import zlib
from collections.abc import Callable

from fastcore.hooks import DirectResponse, Request, Response
from fastcore_services.gateway.config.json_transforms import JsonTransforms
from fastcore_services.gateway.data.json_transform import JsonTransform, TooLargeError, split_pointer

GROWTH_FACTOR = 4  # `set` repeats its value for each element of an array. It may add this many times `max_bytes`.
GZIP_MEMBERS_MAX = 64
DIGEST_HEADERS = ("content-md5", "content-digest", "digest", "repr-digest")
# No second media type may follow: an upstream could choose that one, and read the document as a form.
JSON_TYPE = re.compile(r"application/(?!x-www-form-urlencoded)([\w.!#$&^+-]+\+)?json[ \t]*(;[^,]*)?")
OTHER_CHARSET = re.compile(r"""charset(?!=("?)(utf-?8|us-ascii|iso-8859-1)\1[ \t]*(;|$))""")
#: Formats in which frameworks offer the same data if the client asks for them.
OTHER_DATA_TYPE = re.compile(r"(application|text)/(?!xhtml)([^;]*[+.-])?(xml|yaml|csv|msgpack|cbor|bson)\b")
#: Whitespace, byte order marks and the separator of RFC 7464 may precede a document.
CONTAINER_START = re.compile(rb"[\s\x1e\xef\xbb\xbf\xfe\xff]*[\[{]")
ANY_MEMBER = re.compile(rb'"\s*:')


class JsonEditor:
    """Applies one `request_json` or `response_json` setting. `run(transform, document)` executes each transform."""

    def __init__(
        self, transforms: JsonTransforms, run: Callable[[Callable[[bytes], bytes], bytes], bytes] = operator.call
    ):
        self._run = run
        self._projects = bool(transforms.project)
        self._request_transform = _compile(transforms, transforms.other_case or "refuse")
        self._response_transform = _compile(transforms, transforms.other_case or "pass")
        self._bytes_max = transforms.max_bytes
        self._other_types = transforms.other_types
        pointers = (*transforms.project, *transforms.remove, *transforms.rename)
        names = "|".join(re.escape(split_pointer(pointer)[-1]) for pointer in pointers) or "(?!)"
        self._named_member = re.compile(rf'(\\?"|&quot;|&#34;)({names})\1\s*:'.encode())
        self._any_name = re.compile(names.encode())

    def request(self, request: Request) -> DirectResponse | None:
        """Transform the body, or return the response that refuses the request."""
        try:
            self._transform_body(request, self._request_transform, self._other_types or "refuse")
        except UnknownCodingError as error:
            return DirectResponse(
                415, f"{error}; send gzip or an uncompressed body\n", {"Accept-Encoding": "gzip"}
            )  # RFC 9110, 15.5.16
        except MediaTypeError as error:
            return DirectResponse(415, f"{error}\n", {"Accept": "application/json"})
        except TooLargeError as error:
            return DirectResponse(413, f"{error}\n")
        except ValueError as error:
            return DirectResponse(400, f"invalid JSON body: {error}\n")
        return None

    def response(self, response: Response) -> None:
        """Transform the body. Raises ValueError if the response must not reach the client."""
        if response.status == 206:
            raise ValueError("a partial response cannot be transformed")
        if self._transform_body(response, self._response_transform, self._other_types or "detect"):
            for name in DIGEST_HEADERS:
                response.headers.pop(name, None)

    def _transform_body(self, message: Request | Response, transform: JsonTransform, other_types: str) -> bool:
        """Return whether the body was transformed. Raises ValueError if it must not pass as it is."""
        if not message.body:
            return False
        content_type = message.headers.get("content-type", "").lower()
        is_declared = JSON_TYPE.fullmatch(content_type) is not None
        if not is_declared and other_types == "refuse":
            raise MediaTypeError("Content-Type must be application/json or application/*+json")
        if not is_declared and other_types == "pass":
            return False
        body = _decompressed(message, self._bytes_max)
        if not is_declared and OTHER_DATA_TYPE.match(content_type) and self._may_need_transform(body):
            raise MediaTypeError("the body may have members to remove, so it must be JSON")
        try:
            if not is_declared and not CONTAINER_START.match(body):
                raise ValueError("the body has JSON members, but is not a JSON document")
            if OTHER_CHARSET.search(content_type):
                raise MediaTypeError("the charset of a JSON body must be UTF-8")
            message.body = self._run(transform.apply, body)
        except ValueError:
            if is_declared or self._contains_json(body):
                raise
            return False
        message.headers.pop("content-encoding", None)
        return True

    def _may_need_transform(self, body: bytes) -> bool:
        """Return whether a document in another format could have a member that the transform removes or renames."""
        return self._projects or self._any_name.search(body.replace(b"\0", b"")) is not None

    def _contains_json(self, body: bytes) -> bool:
        """Return whether a body that is not one valid document has JSON in it, as NDJSON, JSONP or an HTML view do."""
        text = body.replace(b"\0", b"")  # This turns the ASCII characters of UTF-16 and UTF-32 into UTF-8.
        return bool(self._named_member.search(text) or (CONTAINER_START.match(text) and ANY_MEMBER.search(text)))


class MediaTypeError(ValueError):
    """The body's Content-Type is not accepted."""


class UnknownCodingError(ValueError):
    """The body's Content-Encoding is not supported."""


def _compile(transforms: JsonTransforms, other_case: str) -> JsonTransform:
    operations = (transforms.project, transforms.remove, transforms.rename, transforms.set)
    return JsonTransform(
        *operations, growth_max=GROWTH_FACTOR * transforms.max_bytes, refuse_other_case=other_case == "refuse"
    )


def _decompressed(message: Request | Response, bytes_max: int) -> bytes:
    coding = message.headers.get("content-encoding", "identity").strip().lower()
    if coding in ("gzip", "x-gzip"):  # x-gzip is an alias of gzip (RFC 9110, section 8.4.1.3).
        return _gunzip(message.body, bytes_max)
    if coding != "identity":
        raise UnknownCodingError(f"the body's Content-Encoding is {coding}, which is not supported")
    return message.body


def _gunzip(data: bytes, bytes_max: int) -> bytes:
    """Decompress all members (RFC 1952, 2.2), and at most one byte more than `bytes_max`."""
    output = b""
    for _ in range(GZIP_MEMBERS_MAX):
        member = zlib.decompressobj(wbits=31)
        try:
            output += member.decompress(data, bytes_max + 1 - len(output))
        except zlib.error as error:
            raise ValueError(f"the body is not valid gzip: {error}") from None
        if len(output) > bytes_max:
            raise TooLargeError(f"the decompressed body must not exceed {bytes_max} bytes")
        if not member.eof:
            raise ValueError("the gzip body is truncated")
        if not (data := member.unused_data):
            return output
    raise ValueError(f"the body has more than {GZIP_MEMBERS_MAX} gzip members")

"""Applies a route's JSON transform to the body of a request or a response. Does no I/O.

A transform may remove sensitive fields, so a body that cannot be transformed is rejected instead of forwarded.
"""

import operator
import re
import zlib
from collections.abc import Callable

from fastcore.hooks import FRAMING, DirectResponse, Request, Response
from fastcore_services.gateway.config.json_transforms import JsonTransforms
from fastcore_services.gateway.data.json_transform import JsonTransform, TooLargeError, split_pointer

# A transform may grow a body by at most this multiple of `max_bytes`. The limit is needed because `set` repeats its
# value for each element of an array.
GROWTH_FACTOR = 4
GZIP_MEMBERS_MAX = 64
DIGEST_HEADERS = ("content-md5", "content-digest", "digest", "repr-digest")
# Matches a single JSON media type. A comma-separated list is rejected, because an upstream could use the second type
# and parse the body as a form.
JSON_TYPE = re.compile(r"application/(?!x-www-form-urlencoded)([\w.!#$&^+-]+\+)?json[ \t]*(;[^,]*)?")
OTHER_CHARSET = re.compile(r"""charset(?!=("?)(utf-?8|us-ascii|iso-8859-1)\1[ \t]*(;|$))""")
# Matches structured formats other than JSON. A client could request one of them with Accept to obtain the fields that
# the JSON transform removes.
OTHER_DATA_TYPE = re.compile(r"(application|text)/(?!xhtml)([^;]*[+.-])?(xml|yaml|csv|msgpack|cbor|bson)\b")
# Matches the start of a JSON object or array, after any whitespace, byte order mark or record separator (RFC 7464).
CONTAINER_START = re.compile(rb"[\s\x1e\xef\xbb\xbf\xfe\xff]*[\[{]")
ANY_MEMBER = re.compile(rb'"\s*:')
# Matches headers that a transform neither reads nor changes, even if punctuation in their names is ignored.
# The group is atomic because Debian 12's Python 3.11.2 otherwise keeps the text that a failed lookahead has read.
OTHER_HEADERS = (
    rf"(?>(?!content[\W_]+(?:type|encoding)|(?:{'|'.join((*FRAMING, *DIGEST_HEADERS))}):)[a-z][^\r]*+\r\n)*+"
)
# Matches a head that declares JSON in the usual way, and needs no other change than the length of the body. The group
# is the head without its framing headers.
SIMPLE_HEAD = re.compile(
    rf'((?:HTTP/1\.1 (?!206)[^\r]*|\w+ /[!"$-~]* HTTP/1\.1)\r\n'
    rf"{OTHER_HEADERS}"
    rf"content-type: application/(?:(?!x-www)[\w.-]+\+)?json(?:; ?charset=utf-8)?\r\n{OTHER_HEADERS})"
    r"(?:content-length: \d+|transfer-encoding: chunked)\r\n(?:expect: 100-continue\r\n)?\r\n".encode(),
    re.IGNORECASE,
)


class JsonEditor:
    """Transforms JSON bodies according to a route's `request_json` or `response_json` setting.

    Args:
        run: Called as `run(transform, document)`, and must return `transform(document)`. It lets the caller move the
            work on a large document to a thread.
    """

    def __init__(
        self, transforms: JsonTransforms, run: Callable[[Callable[[bytes], bytes], bytes], bytes] = operator.call
    ):
        self._run = run
        self._projects = bool(transforms.project)  # Whether only the listed members are kept.
        self._request_transform = _compile(transforms, refuse_other_case=True)
        self._response_transform = _compile(transforms, refuse_other_case=False)
        self._bytes_max = transforms.max_bytes
        self._other_types = transforms.other_types
        pointers = (*transforms.project, *transforms.remove, *transforms.rename)
        last_segments = [split_pointer(pointer)[-1] for pointer in pointers]
        name_pattern = "|".join(map(re.escape, last_segments)) or "(?!)"  # Without names, the pattern matches nothing.
        # This finds an edited member in other text, even if its quotes are escaped for a string or for HTML.
        self._named_member = re.compile(rf'(\\?"|&quot;|&#34;)({name_pattern})\1\s*:'.encode())
        self._any_name = re.compile(name_pattern.encode())

    def edit_inline(self, head: bytes, body: bytes, is_response: bool) -> tuple[bytes, bytes] | None:
        """Return the transformed head and body if the body is empty, or small, uncompressed, valid and declared JSON.

        Returns None for any other message, which `request` or `response` must then transform or refuse.
        """
        if not body:
            # A partial response must be refused even if it is empty.
            return None if head.startswith(b"HTTP/1.1 206") else (head, body)
        head_match = SIMPLE_HEAD.fullmatch(head)
        if not head_match:
            return None
        transform = self._response_transform if is_response else self._request_transform
        try:
            edited = transform.apply_inline(body)
        except ValueError, MemoryError:
            return None
        if edited is None:
            return None
        new_head = b"%bContent-Length: %d\r\n\r\n" % (head_match[1], len(edited))
        return new_head, edited

    def request(self, request: Request) -> DirectResponse | None:
        """Transform the request body in place and return None, or return a 4xx response if the body is unacceptable."""
        try:
            self._transform_body(request, self._request_transform, self._other_types or "refuse")
        except UnknownCodingError as error:
            return DirectResponse(415, f"{error}; send gzip or an uncompressed body\n", {"Accept-Encoding": "gzip"})
        except MediaTypeError as error:
            return DirectResponse(415, f"{error}\n", {"Accept": "application/json"})
        except TooLargeError as error:
            return DirectResponse(413, f"{error}\n")
        except ValueError as error:
            return DirectResponse(400, f"invalid JSON body: {error}\n")
        return None

    def response(self, response: Response, *, is_complete: bool = True) -> None:
        """Transform the JSON response body in place. If this raises ValueError, do not forward the response.

        Unless `is_complete`, the body is the start of one that exceeds `max_bytes`, and is only inspected.
        """
        if response.status == 206:
            raise ValueError(
                "a partial response cannot be transformed: status 206 carries only a part of the JSON document"
            )
        if not is_complete:
            self._check_start(response)
        # The digests describe the original body, so they must go once it has been transformed.
        elif self._transform_body(response, self._response_transform, self._other_types or "detect"):
            for name in DIGEST_HEADERS:
                response.headers.pop(name, None)

    def _transform_body(self, message: Request | Response, transform: JsonTransform, other_types: str) -> bool:
        """Apply `transform` to the message's body in place. Return False if the body is to be forwarded unchanged.

        Raises ValueError if the body can be neither transformed nor safely forwarded.
        """
        if not message.body:
            return False
        content_type = message.headers.get("content-type", "").lower()
        is_declared_json = JSON_TYPE.fullmatch(content_type) is not None
        if not is_declared_json and other_types == "refuse":
            raise MediaTypeError("Content-Type must be application/json or application/*+json")
        if not is_declared_json and other_types == "pass":
            return False
        body = _decompressed(message, self._bytes_max)
        if not is_declared_json and OTHER_DATA_TYPE.match(content_type) and self._may_need_transform(body):
            raise MediaTypeError(
                "this route is configured to remove or rename fields of the body, so the Content-Type must be JSON, "
                "not another format such as XML or YAML"
            )
        try:
            if not is_declared_json and not CONTAINER_START.match(body):
                raise ValueError(
                    "this route cannot transform JSON fields that are embedded in other text, such as HTML or JSONP; "
                    "the body must be a plain JSON document"
                )
            if OTHER_CHARSET.search(content_type):
                raise MediaTypeError("the charset of a JSON body must be UTF-8")
            # `apply_inline` returns None for a body that is too large for the event loop.
            message.body = transform.apply_inline(body) or self._run(transform.apply, body)
        except ValueError:
            # Only a body that neither claims to be JSON nor seems to embed any is safe to forward unchanged.
            if is_declared_json or self._contains_json(body):
                raise
            return False
        message.headers.pop("content-encoding", None)
        return True

    def _check_start(self, response: Response) -> None:
        """Raise ValueError unless the start of a large body shows that it needs no transform."""
        content_type = response.headers.get("content-type", "").lower()
        if (
            "json" in content_type
            or "content-encoding" in response.headers
            or OTHER_DATA_TYPE.match(content_type)
            or self._contains_json(response.body)
        ):
            raise TooLargeError(f"the response body must not exceed max_bytes, which is {self._bytes_max}")

    def _may_need_transform(self, body: bytes) -> bool:
        """Return whether a non-JSON body, such as XML, may contain a field that the JSON transform would remove or
        rename.
        """
        return self._projects or self._any_name.search(body.replace(b"\0", b"")) is not None

    def _contains_json(self, body: bytes) -> bool:
        """Return whether a body that failed to parse as JSON appears to embed JSON, as NDJSON, JSONP or HTML can."""
        # Remove NUL bytes, so that ASCII characters are also recognized in a UTF-16 or UTF-32 body.
        text = body.replace(b"\0", b"")
        if self._named_member.search(text):
            return True
        return bool(CONTAINER_START.match(text) and ANY_MEMBER.search(text))


class MediaTypeError(ValueError):
    """The body's Content-Type is not accepted."""


class UnknownCodingError(ValueError):
    """The body's Content-Encoding is not supported."""


def _compile(transforms: JsonTransforms, *, refuse_other_case: bool) -> JsonTransform:
    operations = (transforms.project, transforms.remove, transforms.rename, transforms.set)
    return JsonTransform(
        *operations, growth_max=GROWTH_FACTOR * transforms.max_bytes, refuse_other_case=refuse_other_case
    )


def _decompressed(message: Request | Response, bytes_max: int) -> bytes:
    coding = message.headers.get("content-encoding", "identity").strip().lower()
    if coding in ("gzip", "x-gzip"):  # x-gzip is an alias of gzip (RFC 9110, section 8.4.1.3).
        return _gunzip(message.body, bytes_max)
    if coding != "identity":
        raise UnknownCodingError(f"the body's Content-Encoding must be gzip or identity, not {coding}")
    return message.body


def _gunzip(data: bytes, bytes_max: int) -> bytes:
    """Decompress `data`, which may consist of several concatenated gzip streams (RFC 1952, section 2.2).

    Raises TooLargeError as soon as the output exceeds `bytes_max`, and ValueError for invalid data.
    """
    output = b""
    for _ in range(GZIP_MEMBERS_MAX):
        # wbits=31 selects the gzip format. One byte beyond the limit is enough to detect an excess.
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
    raise ValueError(
        f"the body has more than {GZIP_MEMBERS_MAX} gzip members (concatenated streams); compress it as one stream"
    )

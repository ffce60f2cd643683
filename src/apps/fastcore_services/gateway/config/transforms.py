"""Route settings for header and query transforms, CORS, security headers, redirects and static responses."""

import functools
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import AfterValidator, BeforeValidator, Field, PrivateAttr

from fastcore._internal.proxy import VALUE_PARTS
from fastcore.hooks import fold_header_name
from fastcore_services.common.config import masking
from fastcore_services.common.config.base import (
    FieldToken,
    Finding,
    Listed,
    Section,
    TrueAsDefaults,
    field_token,
    short_for,
)
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.references import Expanded
from fastcore_services.common.config.units import Duration, Whole
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.switch import OrFalse

EDITS_MAX = 64
BODY_BYTES_MAX = 256 * 1024
# Framing, routing and request ID headers, which only the gateway may set.
_RESERVED_HEADERS = re.compile(
    r"(?i)connection|content-length|transfer-encoding|te|trailer|upgrade|keep-alive|proxy-connection|via|host|expect|"
    r"x-request-id|max-forwards"
)
# Forwarding headers that the gateway adds itself. A route may change them only with `set` or `remove`. With any other
# transform, the gateway would still add its own value, and the header would appear twice.
_FORWARDING = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto")
_NAMED = ("param", "query", "header", "cookie", "claim")
_PLACEHOLDERS = re.compile(r"\{\{|\}\}|\{([^{}]*)\}|[{}]")
_PLACEHOLDER_TYPO = re.compile(r"[a-z_.]{0,24}")
_ORIGIN = re.compile(r"[a-z][a-z0-9+.-]*://(?:\*\.)?[a-z0-9.-]+(?::[0-9]{1,5})?|null")


class Part(NamedTuple):
    """One part of a template: its kind, such as "literal" or "header", and the literal text or the name to look up."""

    kind: str
    text: str = ""


class Edit(NamedTuple):
    """A change to a header or query parameter. For the kind "rename", `value` is the new name."""

    kind: str
    name: str
    value: tuple[Part, ...] = ()
    secure_only: bool = False


@functools.lru_cache(maxsize=1024)
def parse_template(text: str) -> tuple[Part, ...]:
    """Parse a template into literals and placeholders. Raises ValueError if it is invalid."""
    if re.search(r"[\x00-\x08\x0a-\x1f\x7f]", text):
        raise ValueError("the template must not contain control characters other than tab")
    parts: list[Part] = []
    literal = ""
    consumed = 0
    for match in _PLACEHOLDERS.finditer(text):
        literal += text[consumed : match.start()]
        consumed = match.end()
        token = match[0]
        placeholder = match[1]
        if token in ("{{", "}}"):
            literal += token[0]
        elif placeholder is None:
            raise ValueError("the template has an unmatched brace; use {{ and }} for literal braces")
        else:
            if literal:
                parts.append(Part("literal", literal))
            literal = ""
            parts.append(_parse_placeholder(placeholder))
    literal += text[consumed:]
    if literal or not parts:
        parts.append(Part("literal", literal))
    return tuple(parts)


def _parse_placeholder(name: str) -> Part:
    kind, dot, rest = name.partition(".")
    if kind in _NAMED and dot and rest:
        return Part(kind, rest)
    if name in VALUE_PARTS and name not in ("literal", *_NAMED):
        return Part(name)
    known = [item for item in VALUE_PARTS if item not in ("literal", *_NAMED)]
    known += [f"{item}.NAME" for item in _NAMED]
    # The text in braces could be part of a secret, so hide it in the error unless it looks like a mistyped placeholder.
    shown = name if _PLACEHOLDER_TYPO.fullmatch(name) else "..."
    raise ValueError(f"unknown placeholder {{{shown}}} in the template; it must be one of {', '.join(known)}")


def _template(value: str) -> str:
    parse_template(value)
    return value


def _escape_inserted_braces(value: Any) -> Any:
    return value.template if isinstance(value, Expanded) else value


def mask_literals(value: str) -> str:
    """Return a header or query template for display, or a mask if it contains literal text, which may be a secret."""
    has_literal_text = any(part.kind == "literal" and part.text for part in parse_template(value))
    return masking.MASK if has_literal_text else value


def _check_name(name: str, is_query: bool) -> None:
    if is_query:
        if not re.fullmatch(r"[A-Za-z0-9_.~\[\]-]{1,64}", name):
            raise ValueError(f"the parameter name {name!r} must have 1 to 64 letters, digits or any of _.~[]-")
    elif _RESERVED_HEADERS.fullmatch(fold_header_name(field_token(name))):
        raise ValueError(f"header {name} is managed by the gateway and cannot be changed")


def _origin(value: str) -> str:
    if value != "*" and not _ORIGIN.fullmatch(value):
        raise ValueError(
            f"invalid origin {value!r}: must be *, or lower case in the form https://a.example or https://*.a.example"
        )
    return value


Template = Annotated[str, Field(max_length=4096), BeforeValidator(_escape_inserted_braces), AfterValidator(_template)]
SecretTemplate = Annotated[Template, masking.masked_by(mask_literals)]
Origin = Annotated[str, AfterValidator(_origin)]


class Transforms(Section):
    set: dict[str, SecretTemplate] = {}
    """Headers or parameters to set, replacing any existing values. A header is omitted if its template expands to an
    empty string. Values that are inserted into parameters are percent-encoded.
    """
    add: dict[str, SecretTemplate] = {}
    """Headers or parameters to add, keeping any existing values."""
    default: dict[str, SecretTemplate] = {}
    """Headers or parameters to add only if they are missing."""
    remove: Annotated[tuple[str, ...], Listed] = ()
    """Headers or parameters to remove."""
    rename: dict[str, str] = {}
    """Headers or parameters to rename, as a mapping from old name to new name."""

    def edits(self) -> list[Edit]:
        """Return the changes in the order in which they are applied."""
        edits = [Edit("remove", name) for name in self.remove]
        edits += [Edit("rename", old, (Part("literal", new),)) for old, new in self.rename.items()]
        for kind in ("set", "add", "default"):
            edits += [Edit(kind, name, parse_template(value)) for name, value in getattr(self, kind).items()]
        return edits


class Cors(Section):
    origins: Annotated[tuple[Origin, ...], Listed, Field(min_length=1, max_length=256)]
    """Allowed origins: `https://example.com`, `https://*.example.com`, or `*`."""
    methods: Annotated[tuple[str, ...], Listed] | None = None
    """Allowed methods. By default, any method that the route matches is allowed."""
    headers: Annotated[tuple[FieldToken, ...], Listed] | None = None
    """Allowed request headers. By default, any header that the browser asks for in its preflight request is allowed."""
    expose: Annotated[tuple[FieldToken, ...], Listed] = ()
    """Response headers that scripts may read, in addition to the CORS-safelisted ones."""
    credentials: bool = False
    """Allow cookies and other credentials. Cannot be combined with the origin `*`."""
    max_age: Duration = 600_000
    """How long browsers may cache a preflight response."""


class SecurityHeaders(Section):
    hsts: Duration = 365 * 86_400_000
    """`max-age` of the `Strict-Transport-Security` header, which is sent only over TLS. 0 omits the header."""
    hsts_subdomains: bool = False
    """Add `includeSubDomains` to the `Strict-Transport-Security` header."""

    def edits(self) -> list[Edit]:
        """Return transforms that add each security header unless the upstream has already set it."""
        subdomains = "; includeSubDomains" if self.hsts_subdomains else ""
        headers = {
            "Strict-Transport-Security": f"max-age={self.hsts // 1000}{subdomains}" if self.hsts else "",
            "X-Content-Type-Options": "nosniff",
            "X-Frame-Options": "DENY",
            "Referrer-Policy": "strict-origin-when-cross-origin",
        }
        return [
            Edit("default", name, parse_template(value), secure_only=name == "Strict-Transport-Security")
            for name, value in headers.items()
            if value
        ]


class Redirect(Section):
    to: Template
    """Redirect URL, such as `https://example.com{request.path}`. `redirect: URL` is short for `redirect: {to:
    URL}`.
    """
    status: Literal[301, 302, 303, 307, 308] = 302
    """Redirect status. 301 and 308 are permanent; 307 and 308 preserve the method."""
    query: bool = True
    """Append the request's query string, unless `to` has its own."""

    def location(self) -> tuple[Part, ...]:
        location = parse_template(self.to)
        has_own_query = "?" in self.to or any(part.kind.startswith("request.query") for part in location)
        if self.query and not has_own_query:
            location = (*location, Part("request.query_tail"))
        return location


class Respond(Section):
    status: Annotated[int, Field(ge=200, le=599), Whole] = 200
    """Status code of the response."""
    body: str | None = None
    """Response body as text."""
    file: str | None = None
    """File with the response body, up to 256KB. It is read when the settings are loaded."""
    content_type: str | None = None
    """Content-Type of the response. The default is text/plain for `body`, and is guessed from the extension for
    `file`.
    """

    _content: bytes | None = PrivateAttr(None)

    def content(self) -> bytes:
        """Return the body of this static response.

        Raises OSError if `file` cannot be read, and ValueError if the body exceeds 256 KB.
        """
        if self._content is None:
            if self.file is not None:
                self._content = read(self.file, allow_empty=True)
            else:
                self._content = (self.body or "").encode()
            if len(self._content) > BODY_BYTES_MAX:
                raise ValueError(f"a static response must be at most 256KB, not {len(self._content)} bytes")
        return self._content

    def media_type(self) -> str:
        if self.content_type is not None:
            return self.content_type
        if self.file is not None:
            import mimetypes

            kind = mimetypes.guess_type(self.file)[0] or "application/octet-stream"
            return f"{kind}; charset=utf-8" if kind.startswith("text/") else kind
        return "text/plain; charset=utf-8"


RedirectOrText = Annotated[Redirect, short_for("to")]
RespondOrText = Annotated[Respond, short_for("body")]
SecurityOrSwitch = Annotated[SecurityHeaders | Literal[False], OrFalse, TrueAsDefaults]


def check_transforms(
    at: Path,
    transforms: Transforms | None,
    in_response: bool,
    placeholder_error: Callable[[Part], str | None],
) -> Iterator[Finding]:
    """Yield the errors in a set of header or query transforms.

    Args:
        placeholder_error: Returns why a placeholder is unavailable on this route, or None if it is available.
    """
    if transforms is None:
        return
    is_query = at[-1] == "request_query"
    action_by_name: dict[str, str] = {}
    for action in ("remove", "rename", "set", "add", "default"):
        for name in getattr(transforms, action):
            try:
                _check_name(name, is_query)
                if action == "rename":
                    _check_name(transforms.rename[name], is_query)
            except ValueError as error:
                # `remove` is a list, and the other actions are mappings.
                position = transforms.remove.index(name) if action == "remove" else name
                yield (*at, action, position), str(error)
            folded_name = name if is_query else name.lower()
            first_action = action_by_name.setdefault(folded_name, action)
            if first_action != action:
                yield (*at, action), f"{name} is already listed under {first_action}"
    for action in ("set", "add", "default"):
        values: dict[str, str] = getattr(transforms, action)
        for name, value in values.items():
            yield from check_parts((*at, action, name), parse_template(value), in_response, placeholder_error)
    if not is_query and not in_response:
        names_by_action = {
            "add": transforms.add,
            "default": transforms.default,
            "rename": (*transforms.rename, *transforms.rename.values()),
        }
        for action, names in names_by_action.items():
            for name in names:
                if fold_header_name(name) in _FORWARDING:
                    yield (*at, action), f"{name} is written by the gateway and must be changed with set or remove"
    if len(transforms.edits()) > EDITS_MAX:
        yield at, f"at most {EDITS_MAX} transforms are allowed"


def check_parts(
    at: Path, parts: Iterable[Part], in_response: bool, placeholder_error: Callable[[Part], str | None]
) -> Iterator[Finding]:
    """Yield an error for each template placeholder that is used where its value is not available.

    For example, the response status `{status}` cannot be used in a request header.
    """
    for part in parts:
        if in_response and part.kind == "param":
            yield at, f"{{param.{part.text}}}: path parameters are available in requests and redirects only"
        elif not in_response and part.kind in ("status", "target"):
            yield at, f"{{{part.kind}}} is available in responses only"
        elif (reason := placeholder_error(part)) is not None:
            yield at, reason


def check_cors(at: Path, cors: Cors | None) -> Iterator[Finding]:
    """Yield an error if credentials are allowed for every origin."""
    if cors is not None and cors.credentials and "*" in cors.origins:
        yield (
            (*at, "credentials"),
            (
                "credentials cannot be combined with the origin *, which would let any site act as the user; list "
                "the origins"
            ),
        )


def check_respond(at: Path, respond: Respond | None) -> Iterator[Finding]:
    """Load the body of a static response, and yield the errors in its settings."""
    if respond is None:
        return
    if respond.body is not None and respond.file is not None:
        yield at, "body and file are mutually exclusive"
    try:
        respond.content()
    except (OSError, ValueError) as error:
        error_path = (*at, "file") if respond.file else at
        yield error_path, describe_error(error)

"""Request routing. The precedence rules are described in cext/include/fc/proxy/router.h."""

import os
import re
import struct
import time
cimport cython
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote

from fastcore._internal.regex import Regex

from libc.stdlib cimport calloc, free

from fastcore.hashing cimport key_of

METHOD_IDS = {
    b"GET": FC_METHOD_GET,
    b"HEAD": FC_METHOD_HEAD,
    b"POST": FC_METHOD_POST,
    b"PUT": FC_METHOD_PUT,
    b"DELETE": FC_METHOD_DELETE,
    b"CONNECT": FC_METHOD_CONNECT,
    b"OPTIONS": FC_METHOD_OPTIONS,
    b"TRACE": FC_METHOD_TRACE,
    b"PATCH": FC_METHOD_PATCH,
    b"QUERY": FC_METHOD_QUERY,
}
# The characters that are not percent-encoded in a route's path: all of visible ASCII.
VISIBLE = "".join(map(chr, range(0x21, 0x7F)))
# Matches an encoded slash (%2F) that is neither next to another slash nor at the end of the path.
_INNER_ENCODED_SLASH = re.compile(rb"(?i)(?<!/)(?<!%2f)%2f(?!/|%2f|$)")


@dataclass(frozen=True)
class Match:
    """The result of routing a request.

    Attributes:
        outcome: "found", "none" (404), "method" (405, see `allowed`), "bad path" (400, see `error`) or "ambiguous"
            (400, because an upstream could interpret the request as belonging to another route).
        index: Index of the matched route.
        path: The path to forward.
        params: Undecoded path parameters by name. Unnamed regex groups are keyed by their number.
    """

    outcome: str
    index: int | None = None
    path: bytes = b""
    params: Mapping[str, bytes | None] | None = None
    allowed: tuple[str, ...] = ()
    error: str = ""


cdef inline fc_slice as_slice(bytes text):
    return fc_slice(<const char *>text, len(text))


cdef bytes encoded(object text):
    return text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text


@cython.final
cdef class _Slices:
    """A C array of (pointer, length) strings, together with the bytes objects that own their memory."""

    cdef list texts
    cdef fc_slice *items

    def __cinit__(self, texts):
        self.texts = [encoded(text) for text in texts]
        self.items = <fc_slice *>calloc(len(self.texts) + 1, sizeof(fc_slice))
        if self.items == NULL:
            raise MemoryError
        for i, text in enumerate(self.texts):
            self.items[i] = as_slice(text)

    def __dealloc__(self):
        free(self.items)


@cython.final
cdef class _Conditions:
    """An array of a route's conditions, with the bytes objects that it points into."""

    cdef list references
    cdef fc_router_cond *items
    cdef uint32_t length

    def __cinit__(self, headers, query, scheme, listeners):
        self.references = []
        # The two extra items are for the scheme and the listener.
        self.items = <fc_router_cond *>calloc(len(headers) + len(query) + 2, sizeof(fc_router_cond))
        if self.items == NULL:
            raise MemoryError
        for name, condition in headers.items():
            self.append(FC_COND_HEADER, encoded(name), condition)
        for name, condition in query.items():
            self.append(FC_COND_QUERY, encoded(name), condition)
        if scheme is not None:
            self.append(FC_COND_SCHEME, b"scheme", scheme)
        names = sorted(set(listeners))
        if len(names) == 1:
            self.append(FC_COND_LISTENER, b"listener", names[0])
        elif names:
            any_name = Regex("|".join(map(re.escape, names)))
            self.append(FC_COND_LISTENER, b"listener", any_name)

    def __dealloc__(self):
        free(self.items)

    cdef append(self, fc_cond_source source, bytes name, object condition):
        """Add a condition: a bool tests for presence or absence, a Regex for a match, and text for equality."""
        cdef fc_router_cond *item = &self.items[self.length]
        item.source = source
        item.name = as_slice(name)
        if isinstance(condition, bool):
            item.test = FC_COND_PRESENT if condition else FC_COND_ABSENT
            text = b""
        elif isinstance(condition, Regex):
            item.test = FC_COND_REGEX
            text = encoded(condition.pattern)
        else:
            item.test = FC_COND_EQUALS
            text = encoded(condition)
        item.value = as_slice(text)
        self.references += [name, text]
        self.length += 1


@cython.final
cdef class RouterBuilder:
    """Collects routes and builds an immutable Router. A builder can be used only once.

    Args:
        path_max: Maximum length of a request path in bytes.
        segments_max: Maximum number of path segments in a route.
        visits_max: Maximum number of nodes, rules and regexes that matching one request may visit.
        bytes_max: Maximum memory of the table.
        key: A 16-byte hash key. Random by default.
    """

    def __cinit__(
        self,
        *,
        path_max=None,
        segments_max=None,
        visits_max=None,
        bytes_max=None,
        bytes key=None,
    ):
        cdef fc_router_limits limits = FC_ROUTER_LIMITS
        self.names = {}
        self.guard_ids = {}
        if path_max is not None:
            limits.path_max = path_max
        if segments_max is not None:
            limits.segments_max = segments_max
        if visits_max is not None:
            limits.visits_max = visits_max
        if bytes_max is not None:
            limits.bytes_max = bytes_max
        if key is None:
            key = os.urandom(16)
        limits.key = key_of(key)
        self.builder = fc_router_builder_new(&limits)
        if self.builder == NULL:
            raise MemoryError

    def __dealloc__(self):
        fc_router_builder_free(self.builder)

    def add(
        self,
        *,
        uint32_t index,
        hosts=(),
        path=None,
        prefix=None,
        template=None,
        regex=None,
        methods=(),
        headers=None,
        query=None,
        scheme=None,
        listeners=(),
        int32_t priority=0,
        guards=(),
        access_guards=(),
        overwritten_headers=(),
        overwritten_query=(),
        uint32_t backend=0,
        bint forwards=True,
        bint only_checks=False,
        bint strips_prefix=False,
        str name=None,
    ):
        """Add a route. Exactly one of `path`, `prefix`, `template` and `regex` must be given.

        Args:
            index: The value of `Match.index` for this route.
            regex: A pattern in RE2's syntax, in which "." also matches a newline.
            headers: Conditions by name: True (present), False (absent), str or bytes (equal), or a Regex (full match).
            query: Conditions on query parameters, in the same form as `headers`.
            scheme: "http" or "https". None matches both.
            listeners: Names of the listeners whose requests match. Empty matches all.
            guards: Hashable values that name the route's protections, such as authentication. They prevent bypasses: a
                request that matches a route without one of these guards is rejected as "ambiguous" if an upstream could
                interpret it as a request for this route.
            access_guards: The guards that can deny access. For these, the check also assumes that an upstream may
                ignore letter case or a trailing slash.
            overwritten_headers, overwritten_query: The names whose values from the client the route discards, headers
                in lower case. Each is a guard for the requests that have it.
            backend: Routes with different non-zero values forward to different servers.
            forwards: False if the route's requests never reach an upstream.
            only_checks: The route only checks access, so it does not count as allowing an overridden method.
            strips_prefix: The upstream never sees the slashes at the start of the path.
            name: Name for error messages. Defaults to the index.

        Raises:
            ValueError: The route is invalid.
        """
        cdef fc_router_rule rule
        cdef fc_router_error error
        if self.builder == NULL:
            raise ValueError("build() has already been called on this RouterBuilder")
        label = repr(name) if name is not None else str(index)
        matchers = (
            (FC_ROUTER_EXACT, path),
            (FC_ROUTER_PREFIX, prefix),
            (FC_ROUTER_TEMPLATE, template),
            (FC_ROUTER_REGEX, regex),
        )
        given = [(kind, text) for kind, text in matchers if text is not None]
        if len(given) != 1:
            raise ValueError(
                f"route {label}: give exactly one of path, prefix, template and regex; {len(given)} were given."
            )
        kind, text = given[0]
        if kind == FC_ROUTER_REGEX:
            spellings = [encoded(text)]
        else:
            # Most upstreams decode "/a%2Fb" to "/a/b", so register the route under both spellings.
            quoted = quote(text, safe=VISIBLE).encode("ascii")
            spellings = dict.fromkeys((_INNER_ENCODED_SLASH.sub(b"/", quoted), quoted))
        method_mask = 0
        other_method_names = []
        for method in map(encoded, methods):
            if method in METHOD_IDS:
                method_mask |= 1 << METHOD_IDS[method]
            elif method not in other_method_names:
                other_method_names.append(method)
        cdef _Slices host_slices = _Slices(hosts)
        cdef _Slices method_slices = _Slices(other_method_names)
        cdef _Conditions conds = _Conditions(headers or {}, query or {}, scheme, listeners)
        cdef _Conditions overwritten = _Conditions(
            dict.fromkeys(overwritten_headers, True), dict.fromkeys(overwritten_query, True), None, ()
        )
        # The C router identifies guards by number, in order of first use. Every access guard is also a guard.
        access_ids = sorted({self.guard_ids.setdefault(guard, len(self.guard_ids)) for guard in access_guards})
        listed_ids = {self.guard_ids.setdefault(guard, len(self.guard_ids)) for guard in guards}
        guard_ids = sorted(listed_ids.union(access_ids))
        cdef bytes packed_ids = struct.pack(f"{len(guard_ids)}I", *guard_ids)
        cdef bytes packed_access_ids = struct.pack(f"{len(access_ids)}I", *access_ids)
        rule = fc_router_rule(
            index=index,
            priority=priority,
            kind=<fc_router_kind><int>kind,
            path=as_slice(b""),
            hosts=host_slices.items,
            hosts_len=len(host_slices.texts),
            methods=method_mask,
            other_methods=method_slices.items,
            other_methods_len=len(other_method_names),
            conds=conds.items,
            conds_len=conds.length,
            guards=<const uint32_t *><const char *>packed_ids,
            guards_len=len(guard_ids),
            access_guards=<const uint32_t *><const char *>packed_access_ids,
            access_guards_len=len(access_ids),
            overwritten=overwritten.items,
            overwritten_len=overwritten.length,
            backend=backend,
            responds=not forwards,
            only_checks=only_checks,
            strips_prefix=strips_prefix,
        )
        for spelling in spellings:
            rule.path = as_slice(spelling)
            if fc_router_builder_add(self.builder, &rule, &error) != 0:
                raise ValueError(f"route {label}: cannot add it to the router: {error.text.decode('utf-8', 'replace')}")
        self.names[index] = label

    def build(self):
        """Build the Router. This releases the GIL, and takes milliseconds for thousands of routes.

        Raises:
            ValueError: Two routes have the same match rules, or the table exceeds a limit.
        """
        cdef fc_router_error error
        cdef fc_router_builder *builder = self.builder
        if builder == NULL:
            raise ValueError("build() has already been called on this RouterBuilder")
        self.builder = NULL
        cdef Router router = Router.__new__(Router)
        with nogil:
            router.table = fc_router_build(builder, &error)
            fc_router_builder_free(builder)
        if router.table == NULL:
            text = error.text.decode("utf-8", "replace")
            if error.pair:
                text = f"routes {self.names[error.first]} and {self.names[error.second]} {text}"
            raise ValueError(text)
        if fc_router_scratch_fit(router.scratch, router.table) != 0:
            raise MemoryError
        return router


@cython.final
cdef class _Request:
    """An fc_router_request, with the bytes objects that it points into."""

    cdef fc_router_request q
    cdef list references
    cdef bytes buf
    cdef fc_http1_field *fields

    def __cinit__(self, method, host, path, query, headers, scheme="http", listener=None):
        cdef uint32_t at = 0
        self.references = [encoded(method), encoded(host or b""), encoded(path), encoded(query or b"")]
        self.references += [encoded(scheme), encoded(listener or b"")]
        pairs = [(encoded(name), encoded(value)) for name, value in headers]
        self.buf = b"".join(name + value for name, value in pairs)
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        self.fields = <fc_http1_field *>calloc(len(pairs) + 1, sizeof(fc_http1_field))
        if self.fields == NULL:
            raise MemoryError
        for i, (name, value) in enumerate(pairs):
            self.fields[i].name = fc_span(at, len(name))
            self.fields[i].value = fc_span(at + len(name), len(value))
            at += len(name) + len(value)
        self.q = fc_router_request(
            method_id=<fc_http_method><int>METHOD_IDS.get(self.references[0], FC_METHOD_OTHER),
            method=as_slice(self.references[0]),
            host=as_slice(self.references[1]),
            path=as_slice(self.references[2]),
            query=as_slice(self.references[3]),
            scheme=as_slice(self.references[4]),
            listener=as_slice(self.references[5]),
            fields=self.fields,
            fields_len=len(pairs),
            buf=self.buf,
            # Set the unused fields explicitly, because Cython leaves omitted struct members uninitialized.
            is_stripped=NULL,
            context=NULL,
            tested=NULL,
        )

    def __dealloc__(self):
        free(self.fields)


@cython.final
cdef class Router:
    """An immutable route table, created by RouterBuilder."""

    def __cinit__(self):
        self.scratch = fc_router_scratch_new()
        if self.scratch == NULL:
            raise MemoryError

    def __init__(self):
        raise TypeError("a Router must be created with RouterBuilder.build()")

    def __dealloc__(self):
        fc_router_unref(self.table)
        fc_router_scratch_free(self.scratch)

    def match(self, method, host, path, query=None, headers=(), *, scheme="http", listener=None):
        """Route one request and return a Match. `headers` is an iterable of (name, value) pairs."""
        cdef _Request request = _Request(method, host, path, query, headers, scheme, listener)
        cdef fc_router_match out
        cdef fc_router_param *param
        outcome = fc_router_find(self.table, &request.q, &out, self.scratch)
        if outcome == FC_ROUTER_BAD_PATH:
            error = fc_path_error_text(out.path_error).decode()
            return Match("bad path", error=f"{error} (at offset {out.error_at})")
        normalized = out.path.p[:out.path.n]
        if outcome == FC_ROUTER_AMBIGUOUS:
            return Match("ambiguous", path=normalized)
        if outcome == FC_ROUTER_NONE:
            return Match("none", path=normalized)
        if outcome == FC_ROUTER_METHOD:
            # `out.allowed` has one bit for each well-known method.
            allowed = [name.decode() for name, number in METHOD_IDS.items() if out.allowed >> number & 1]
            for i in range(out.other_methods_len):
                allowed.append(out.other_methods[i].p[:out.other_methods[i].n].decode("utf-8", "replace"))
            return Match("method", path=normalized, allowed=tuple(allowed))
        params = {}
        for i in range(out.params_len):
            param = &out.params[i]
            # An unnamed parameter goes by its position, counted from 1.
            name = param.name.p[:param.name.n].decode() if param.name.n else str(i + 1)
            is_set = param.value.off != FC_ROUTER_UNSET
            params[name] = normalized[param.value.off:param.value.off + param.value.len] if is_set else None
        return Match("found", out.index, normalized, params)

    def measure(self, requests, int rounds=1):
        """Benchmark the C matcher and return the mean nanoseconds per match.

        Args:
            requests: Tuples of arguments for `match`.
            rounds: How often to match each request.
        """
        cdef fc_router_match out
        cdef _Request request
        cdef int i
        defaults = (None, ())  # The query and the headers, for tuples that omit them.
        prepared = [_Request(*(tuple(arguments) + defaults)[:5]) for arguments in requests]
        started = time.perf_counter_ns()
        for i in range(rounds):
            for request in prepared:
                fc_router_find(self.table, &request.q, &out, self.scratch)
        return (time.perf_counter_ns() - started) / (rounds * len(prepared))

    @property
    def stats(self):
        """A dict of route table statistics, such as its match `rules`, path trie `nodes` and memory in `bytes`.

        `visits_worst` is the largest number of nodes, rules and regexes that matching one request can visit.
        """
        cdef fc_router_stats stats = fc_router_get_stats(self.table)
        return dict(stats)

# The proxy's side of authentication. It looks up cached verification results, and queues credentials that have none for
# Python code to verify.

# The possible results of authenticating a request, in the order of the C enum fc_auth_reason. They are also the values
# of the `reason` label in metrics.
REASONS = ("ok", "missing", "malformed", "algorithm", "unknown_key", "signature", "critical", "issuer", "audience",
           "expired", "early", "claim", "kind", "unknown", "inactive", "revoked", "scope", "plan", "suspended",
           "unavailable", "busy", "too_large", "password", "login", "forbidden")

_HEADER_LINES = re.compile(rb"(?:[^\x00-\x1f\x7f]+\r\n)*")

SOURCES = {
    "bearer": FC_AUTH_BEARER, "header": FC_AUTH_HEADER, "query": FC_AUTH_QUERY, "certificate": FC_AUTH_CERTIFICATE,
    "basic": FC_AUTH_BASIC, "request": FC_AUTH_REQUEST, "bearer_key": FC_AUTH_BEARER_KEY,
}


@dataclass(frozen=True)
class Credential:
    """Specifies where a request carries a credential, and which auth provider (such as a JWT verifier) checks it.

    Attributes:
        id: A number that identifies the provider. `Authenticator.take` returns it with each credential to verify.
        fingerprint: A 16-byte hash of all settings that affect the auth result.
        source: "bearer", "bearer_key", "header", "query", "certificate", "basic", or "request" for forward auth.
        name: Name of the header or query parameter, or the realm for "basic".
        forward: Pass the credential on to the upstream.
        cookie: A cookie that may also carry the "bearer" token.
        query: A query parameter that may also carry the "bearer" token.
        service: The provider's `ForwardAuth` settings. Without them, the "request" credential is empty.
        upstream: The name of the upstream that reaches the service.
        headers: The service's response headers that form the credential.
        verify: Called on the reactor with the cache key and a credential that is not cached, and must not block. It
            returns a result from `pack_auth_result`, or None to queue the credential for `Authenticator.take`.
        is_costly: `verify` takes longer than a request, so an address that sends forged tokens waits before the call.
        authority: The provider's name, which separates its users from those of other providers in limits and caches.
        key_set: 16 bytes that identify the current signing keys. The engine reads them for each cache key, so changing
            them in place hides the results of the previous keys.
    """

    id: int
    fingerprint: bytes
    source: str
    name: str = ""
    forward: bool = True
    cookie: str = ""
    query: str = ""
    service: object = None
    upstream: str = ""
    headers: tuple[str, ...] = ()
    verify: object = None
    is_costly: bool = False
    authority: str = ""
    key_set: bytearray | None = field(default=None, compare=False)


@dataclass(frozen=True)
class RouteAuth:
    """The authentication requirements of a route.

    Attributes:
        credentials: Accepted credentials, in the order in which they are tried.
        required: Reject requests without a credential.
        grants: The bits that the credential's grants must have.
        scope_text: The space-separated scope names for the WWW-Authenticate challenge.
    """

    credentials: tuple[Credential, ...]
    required: bool = True
    grants: bytes = b""
    scope_text: str = ""


cdef const fc_forward_auth *_service(_Memory memory, object credential, Upstream upstream) except NULL:
    """Return the C settings of a forward auth service, including the internal route on which the proxy calls it."""
    cdef fc_forward_auth *service = <fc_forward_auth *>memory.allocate(sizeof(fc_forward_auth))
    cdef fc_route *route = <fc_route *>memory.allocate(sizeof(fc_route))
    spec = credential.service
    memory.references.append(upstream)
    route.name = memory.slice(upstream.name)
    route.upstream = upstream.handle
    route.first_byte_ms = _ms(spec.timeout / 1000, "timeout")
    route.between_bytes_ms = route.first_byte_ms
    route.total_ms = route.first_byte_ms
    # Retry once if the connection closes before any byte of the response arrives.
    route.attempts = 2
    route.retry.on = FC_RETRY_RESET
    service.route = route
    service.host = memory.slice(spec.host)
    service.target = memory.slice(spec.target)
    service.login_url = memory.slice(spec.login_prefix)
    service.headers = memory.slices(credential.headers)
    service.headers_len = len(credential.headers)
    return service


cdef fc_buf *_verify(void *verifier, fc_bufpool *pool, const unsigned char *key, fc_slice credential) noexcept with gil:
    cdef bytes result = (<object>verifier)((<const char *>key)[:FC_AUTH_KEY_BYTES], credential.p[:credential.n])
    cdef fc_buf *buf = NULL if result is None else fc_buf_get(pool, len(result))
    if buf is not NULL:
        memcpy(buf.data, PyBytes_AS_STRING(result), len(result))
    return buf


cdef const fc_auth_provider *_provider(_Memory memory, object credential, object source) except NULL:
    """Return the C form of `credential`. Routes with the same credential share it."""
    cdef fc_auth_provider *provider
    if credential in memory.shared:
        return <const fc_auth_provider *><size_t>memory.shared[credential]
    if len(credential.fingerprint) != 16:
        raise ValueError(f"Credential.fingerprint must have 16 bytes, not {len(credential.fingerprint)}")
    provider = <fc_auth_provider *>memory.allocate(sizeof(fc_auth_provider))
    provider.id = credential.id
    memcpy(provider.fingerprint, PyBytes_AS_STRING(credential.fingerprint), 16)
    if credential.key_set is not None:
        if len(credential.key_set) != 16:
            raise ValueError(f"Credential.key_set must have 16 bytes, not {len(credential.key_set)}")
        memory.references.append(memoryview(credential.key_set))  # The view keeps the bytes from moving.
        provider.key_set = <bytearray?>credential.key_set
    provider.source = <fc_auth_source><int>SOURCES[credential.source]
    provider.name = memory.bytes_of(credential.name.encode())
    provider.authority = memory.slice(credential.authority)
    provider.cookie = memory.slice(credential.cookie)
    provider.query = memory.slice(credential.query)
    provider.forward = credential.forward
    if credential.verify is not None:
        memory.references.append(credential.verify)
        provider.verify = _verify
        provider.verifier = <void *>credential.verify
        provider.is_costly = credential.is_costly
    if credential.service is not None:
        provider.service = _service(memory, credential, source.upstream(credential.upstream))
    memory.shared[credential] = <size_t>provider
    return provider


cdef const fc_route_auth *_auth(_Memory memory, object spec, object source) except NULL:
    """Return the C form of the RouteAuth `spec`."""
    cdef fc_route_auth *auth
    cdef const fc_auth_provider **providers
    auth = <fc_route_auth *>memory.allocate(sizeof(fc_route_auth))
    providers = <const fc_auth_provider **>memory.allocate(len(spec.credentials) * sizeof(fc_auth_provider *))
    for i, credential in enumerate(spec.credentials):
        providers[i] = _provider(memory, credential, source)
    auth.providers = providers
    auth.providers_len = len(spec.credentials)
    auth.required = spec.required
    auth.grants = memory.bytes_of(spec.grants)
    auth.scope_text = memory.bytes_of(spec.scope_text.encode("ascii"))
    return auth


def pack_auth_result(reason, uint64_t expires=0, bytes subject=b"", bytes grants=b"", bytes claims=b"", bytes fields=b"",
                     bytes user_id=b"", uint16_t plan=0, bint is_consumer=False, uint8_t key_slot=0):
    """Serialize the result of verifying a credential, for caching and for `Authenticator.complete`.

    Args:
        reason: "ok", or the reason for rejecting the credential, such as "expired". See REASONS.
        expires: Expiry as Unix time in seconds.
        subject: The authenticated user.
        grants: A bit mask of the rules that the credential meets.
        claims: For each claim that templates and rate limits may use, its path, a tab, its value and a line feed.
        plan: The number of the identity's plan, from 1.
        is_consumer: The subject is the name of a consumer.
        key_slot: The bit of a consumer's API key in the meter's masks, from 1.
        fields: Header lines for the upstream, each ending with CRLF.
        user_id: 16 bytes that identify the user in per-user cache keys. Without them, such a cache is bypassed.

    Raises:
        ValueError: The result is too large, or a header line is malformed.
    """
    cdef fc_auth_result result
    memset(&result, 0, sizeof(result))
    cdef size_t size = len(subject) + len(grants) + len(claims) + len(fields)
    if size + sizeof(result) > FC_AUTH_RESULT_MAX:
        raise ValueError(
            "the authentication result is too large: its user name and headers total "
            f"{size} bytes, and the maximum is {FC_AUTH_RESULT_MAX - sizeof(result)}"
        )
    if fields and not _HEADER_LINES.fullmatch(fields):
        raise ValueError(
            "the `fields` of an authentication result must be HTTP header lines that end with CRLF and "
            "contain no control characters"
        )
    result.reason = 0 if reason == "ok" else REASONS.index(reason)
    result.expires_s = expires
    result.grants_len = len(grants)
    result.claims_len = len(claims)
    result.plan = plan
    result.is_consumer = is_consumer
    result.key_slot = key_slot
    if len(user_id) not in (0, <Py_ssize_t>sizeof(result.user_id)):
        raise ValueError(f"user_id must be empty or have 16 bytes, not {len(user_id)}")
    memcpy(result.user_id, PyBytes_AS_STRING(user_id), len(user_id))
    result.subject_len = len(subject)
    result.fields_len = len(fields)
    return b"".join(((<char *>&result)[:sizeof(result)], subject, grants, claims, fields))


cdef struct owned_auth:
    fc_auth auth
    PyObject *owner


cdef void _wake_authenticator(fc_auth *auth) noexcept with gil:
    cdef Authenticator owner = <Authenticator>(<owned_auth *>auth).owner
    try:
        owner.wake()
    except BaseException:
        owner.reactor.report(owner)


@cython.final
@cython.no_gc_clear  # The garbage collector must not clear the attributes, because C code may still point into them.
cdef class Authenticator:
    """Looks up credentials in the shared auth caches, and queues unknown ones for verification.

    For each credential from `take`, store the result in a cache under its key and then call `complete`.

    Args:
        verified: Cache of accepted credentials.
        refused: Cache of rejected credentials.
        wake: Called on the reactor, without arguments, when the queue becomes non-empty.
        pending: Maximum number of distinct credentials that await verification. A client over its share gets a 503.
    """

    cdef owned_auth *owned
    cdef readonly Reactor reactor
    cdef readonly SharedCache verified
    cdef readonly SharedCache refused
    cdef object wake

    def __init__(self, Reactor reactor, SharedCache verified, SharedCache refused, wake, *, pending=1024):
        if self.owned is not NULL:
            raise RuntimeError("Authenticator is already initialized")
        self.reactor = reactor
        self.verified = verified
        self.refused = refused
        self.wake = wake
        self.owned = <owned_auth *>calloc(1, sizeof(owned_auth))
        if self.owned is NULL:
            raise MemoryError
        # Use the cache's random hash key, because all workers have it in common.
        cdef const fc_hash_key *key = <const fc_hash_key *>&verified.c.options.key
        if fc_auth_init(&self.owned.auth, reactor.loop, &verified.c, &refused.c, key, _count(pending, "pending")) < 0:
            raise MemoryError
        self.owned.owner = <PyObject *>self
        self.owned.auth.wake = _wake_authenticator

    def __dealloc__(self):
        # Free the C struct only if no scheduled callback points to it. Otherwise leak it; that happens only at process
        # exit.
        if self.owned is not NULL and not self.owned.auth.posted:
            fc_auth_close(&self.owned.auth)
            free(self.owned)

    def take(self):
        """Return the next credential to verify as (provider ID, auth cache key, hash of the client's address), or None."""
        cdef uint32_t provider
        cdef const unsigned char *key
        cdef uint16_t client
        if not fc_auth_dequeue(&self.owned.auth, &provider, &key, &client):
            return None
        return provider, (<const char *>key)[:FC_AUTH_KEY_BYTES], client

    def credential(self, bytes key):
        """Return the credential for a `key` from `take`, or None if no request waits for it any more."""
        if len(key) != FC_AUTH_KEY_BYTES:
            return None
        cdef fc_slice credential = fc_auth_credential(&self.owned.auth, key)
        return None if credential.p is NULL else credential.p[:credential.n]

    def complete(self, bytes key, bytes result):
        """Report the result of verifying a credential. The requests that sent it resume in the next loop iteration.

        `key` is the credential's cache key from `take`, and `result` is built with `pack_auth_result`.

        Returns:
            False if no verification of `key` is in progress.
        """
        if PyBytes_GET_SIZE(key) != FC_AUTH_KEY_BYTES:
            raise ValueError(
                f"key must be a cache key of {FC_AUTH_KEY_BYTES} bytes from Authenticator.take(), not {len(key)} bytes"
            )
        return fc_auth_complete(&self.owned.auth, <const unsigned char *>PyBytes_AS_STRING(key),
                                PyBytes_AS_STRING(result), PyBytes_GET_SIZE(result))

    @property
    def waiting(self):
        """The number of credentials that await verification."""
        return self.owned.auth.pending_len

    cdef int register_metrics(self, Metrics metrics, str prefix) except -1:
        """Create the authentication counters, and give their cells to the C code, which increments them by index."""
        cdef Counter counter
        cdef uint32_t i
        for i, (name, text) in enumerate((
            ("auth_cache_hits", "Requests whose credential was found in the auth cache"),
            ("auth_parked", "Requests that waited for their credential to be verified"),
            ("auth_anonymous", "Requests without a credential where none is required"),
            ("auth_delayed", "Requests that were delayed because their address had sent many invalid tokens"),
        )):
            counter = metrics.counter(f"{prefix}_{name}", text)
            self.owned.auth.cell[i] = counter.cell
        for i, reason in enumerate(REASONS):
            if reason != "ok":
                counter = metrics.counter(f"{prefix}_auth_refused", "Requests refused by authentication", reason=reason)
                self.owned.auth.cell[<uint32_t>FC_AUTH_CELL_REFUSED + i] = counter.cell
        return 0

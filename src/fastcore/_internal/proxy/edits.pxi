# Header and query transforms, CORS and direct responses (fc/proxy/edit.h), and their conversion to C structs.

VALUE_PARTS = {
    "literal": FC_VALUE_LITERAL, "param": FC_VALUE_PARAM, "client.ip": FC_VALUE_CLIENT_IP,
    "request.id": FC_VALUE_REQUEST_ID, "request.scheme": FC_VALUE_SCHEME, "request.host": FC_VALUE_HOST,
    "request.method": FC_VALUE_METHOD, "request.path": FC_VALUE_PATH, "request.query": FC_VALUE_QUERY,
    "request.query_tail": FC_VALUE_QUERY_TAIL,
    "query": FC_VALUE_PARAMETER, "header": FC_VALUE_FIELD, "cookie": FC_VALUE_COOKIE, "user": FC_VALUE_USER,
    "claim": FC_VALUE_CLAIM, "target": FC_VALUE_ENDPOINT, "status": FC_VALUE_STATUS,
}
EDITS = {"remove": FC_EDIT_REMOVE, "rename": FC_EDIT_RENAME, "set": FC_EDIT_SET, "add": FC_EDIT_ADD,
         "default": FC_EDIT_DEFAULT}


@dataclass(frozen=True)
class Part:
    """One part of the template for a header or query parameter value: literal text, or a value from the request.

    Attributes:
        kind: The source of the value, such as "literal", "header" or "client.ip". VALUE_PARTS lists all kinds.
        text: The literal text, or the name of the header, cookie, parameter or claim to look up.
    """

    kind: str
    text: str = ""


@dataclass(frozen=True)
class Edit:
    """A change that the proxy makes to the header or query parameter called `name`.

    Attributes:
        kind: "remove", "rename", "set" (replace all values), "add" (append a value) or "default" (set if absent).
        value: Template of the value, or of the new name for "rename".
        secure_only: Apply the change only over TLS.
    """

    kind: str
    name: str
    value: tuple[Part, ...] = ()
    secure_only: bool = False


@dataclass(frozen=True)
class Cors:
    """The CORS policy of a route.

    Attributes:
        origins: Allowed origins: exact values, "https://*.example.com" for subdomains, or "*" for all.
        methods: Allowed methods. None allows any method.
        headers: Allowed request headers. None allows any header.
    """

    origins: tuple[str, ...]
    credentials: bool = False
    methods: tuple[str, ...] | None = None
    headers: tuple[str, ...] | None = None
    expose: tuple[str, ...] = ()
    max_age: int = 600


@dataclass(frozen=True)
class FixedResponse:
    """A response or redirect that the proxy sends without contacting an upstream."""

    status: int
    content_type: str = ""
    body: bytes = b""
    location: tuple[Part, ...] = ()


# Without no_gc, the cycle collector could empty `blocks` before __dealloc__ frees them.
@cython.final
@cython.no_gc
cdef class _Policies:
    """Owns the memory of one route table, and builds the C structs for its transforms and policies."""

    cdef list references
    cdef list blocks  # Addresses, as integers, of the C memory blocks that __dealloc__ must free.
    cdef dict providers  # Maps each Credential to the address of its fc_auth_provider, which routes share.
    cdef dict media_types  # Likewise for each value of StaticFiles.types.

    def __cinit__(self):
        self.references = []
        self.blocks = []
        self.providers = {}
        self.media_types = {}

    def __dealloc__(self):
        for block in self.blocks or ():
            PyMem_Free(<void *><size_t>block)

    cdef void *allocate(self, size_t n) except NULL:
        cdef void *p = PyMem_Calloc(1, n + 1)
        if p is NULL:
            raise MemoryError
        self.blocks.append(<size_t>p)
        return p

    cdef fc_slice bytes_of(self, bytes data):
        self.references.append(data)
        return fc_slice(data, len(data))

    cdef fc_slice slice(self, str text):
        if any(c in "\r\n\0" for c in text):
            raise ValueError("header text must not contain CR, LF or NUL")
        return self.bytes_of(text.encode())

    cdef int value(self, fc_value *out, object parts) except -1:
        cdef fc_value_part *items = <fc_value_part *>self.allocate(len(parts) * sizeof(fc_value_part))
        cdef uint32_t i
        for i, part in enumerate(parts):
            items[i].kind = <fc_value_kind><int>VALUE_PARTS[part.kind]
            items[i].text = self.slice(part.text)
        out.parts = items
        out.parts_len = len(parts)
        return 0

    cdef const fc_edits *edits(self, object spec, fc_edit_target target) except? NULL:
        """Convert the header or query transforms in `spec` to a C fc_edits struct. Return NULL if there are none."""
        cdef fc_edits *edits
        cdef fc_edit *items
        cdef uint32_t i
        if not spec:
            return NULL
        if len(spec) > FC_EDITS_MAX:
            raise ValueError(
                f"a route's list of header or query transforms must have at most {FC_EDITS_MAX} entries, not "
                f"{len(spec)}"
            )
        edits = <fc_edits *>self.allocate(sizeof(fc_edits))
        items = <fc_edit *>self.allocate(len(spec) * sizeof(fc_edit))
        for i, edit in enumerate(spec):
            items[i].kind = <fc_edit_kind><int>EDITS[edit.kind]
            items[i].name = self.slice(edit.name)
            items[i].secure_only = edit.secure_only
            self.value(&items[i].value, edit.value)
        edits.edits = items
        edits.len = len(spec)
        edits.target = target
        return edits

    cdef int location(self, fc_location_policy *out, object spec) except -1:
        cdef fc_location_rule *rules = <fc_location_rule *>self.allocate(
            (len(spec.rules) + 1) * sizeof(fc_location_rule)
        )
        cdef uint32_t i
        for i, (prefix, replacement) in enumerate((*spec.rules, spec.prefixes)):
            rules[i].upstream = self.slice(prefix.rstrip("/"))
            rules[i].client = self.slice(replacement.rstrip("/"))
        out.enabled = True
        out.upstream_tls = spec.upstream_tls
        out.rules = rules
        out.rules_len = len(spec.rules)
        out.prefixes = rules[out.rules_len]
        return 0

    cdef const fc_cors *cors(self, object spec) except? NULL:
        cdef fc_cors *cors
        cdef fc_origin *origins
        cdef uint32_t n = 0
        if spec is None:
            return NULL
        cors = <fc_cors *>self.allocate(sizeof(fc_cors))
        origins = <fc_origin *>self.allocate(len(spec.origins) * sizeof(fc_origin))
        for origin in spec.origins:
            if origin == "*":
                cors.any = True
                continue
            before, star, after = origin.partition("*")
            origins[n].text = self.slice(before)
            origins[n].after = self.slice(after)
            origins[n].pattern = bool(star)
            n += 1
        cors.origins = origins
        cors.origins_len = n
        cors.credentials = spec.credentials
        cors.methods = self.slice(", ".join(spec.methods or ()))
        cors.headers = self.slice(", ".join(spec.headers or ()))
        cors.expose = self.slice(", ".join(spec.expose))
        cors.max_age_s = _count(spec.max_age, "max_age")
        return cors

    cdef const fc_auth_provider *provider(self, object credential) except NULL:
        cdef fc_auth_provider *provider
        if credential in self.providers:
            return <const fc_auth_provider *><size_t>self.providers[credential]
        if len(credential.fingerprint) != 16:
            raise ValueError(f"Credential.fingerprint must have 16 bytes, not {len(credential.fingerprint)}")
        provider = <fc_auth_provider *>self.allocate(sizeof(fc_auth_provider))
        provider.id = credential.id
        memcpy(provider.fingerprint, PyBytes_AS_STRING(credential.fingerprint), 16)
        provider.source = <fc_auth_source><int>SOURCES[credential.source]
        provider.name = self.bytes_of(credential.name.encode())
        provider.cookie = self.slice(credential.cookie)
        provider.query = self.slice(credential.query)
        provider.forward = credential.forward
        self.providers[credential] = <size_t>provider
        return provider

    cdef const fc_route_auth *auth(self, object spec) except? NULL:
        cdef fc_route_auth *auth
        cdef const fc_auth_provider **providers
        if spec is None:
            return NULL
        auth = <fc_route_auth *>self.allocate(sizeof(fc_route_auth))
        providers = <const fc_auth_provider **>self.allocate(len(spec.credentials) * sizeof(fc_auth_provider *))
        for i, credential in enumerate(spec.credentials):
            providers[i] = self.provider(credential)
        auth.providers = providers
        auth.providers_len = len(spec.credentials)
        auth.required = spec.required
        auth.scopes = spec.scopes
        auth.scope_text = self.bytes_of(spec.scope_text.encode("ascii"))
        return auth

    cdef const fc_route_hooks *hooks(self, object spec) except? NULL:
        cdef fc_route_hooks *hooks
        if spec is None:
            return NULL
        hooks = <fc_route_hooks *>self.allocate(sizeof(fc_route_hooks))
        hooks.request = -1 if spec.request is None else spec.request
        hooks.response = -1 if spec.response is None else spec.response
        hooks.request_body_max = _count(spec.request_body, "request_body")
        hooks.response_body_max = _count(spec.response_body, "response_body")
        hooks.fail_open = spec.fail_open
        return hooks

    cdef const fc_coding_policy *coding(self, object spec) except? NULL:
        cdef fc_coding_policy *coding
        cdef fc_slice *types
        cdef uint32_t i
        if spec is None:
            return NULL
        if not 0 <= spec.gzip <= 9 or not -1 <= spec.br <= 11:
            raise ValueError(
                "the compression level must be between 0 and 9 for gzip and between -1 and 11 for Brotli, not "
                f"gzip={spec.gzip}, br={spec.br}"
            )
        coding = <fc_coding_policy *>self.allocate(sizeof(fc_coding_policy))
        types = <fc_slice *>self.allocate(len(spec.types) * sizeof(fc_slice))
        for i, name in enumerate(spec.types):
            types[i] = self.slice(name)
            if types[i].n == 0:
                raise ValueError("a media type must not be empty in Compression.types; use a value such as 'text/html'")
        coding.types = types
        coding.types_len = len(spec.types)
        coding.min_bytes = spec.min_bytes
        coding.gzip_level = spec.gzip
        coding.br_quality = spec.br
        coding.decompress_requests = spec.decompress_requests
        return coding

    cdef const fc_cache_policy *policy(self, object spec) except? NULL:
        cdef fc_cache_policy *policy
        if spec is None:
            return NULL
        policy = <fc_cache_policy *>self.allocate(sizeof(fc_cache_policy))
        fill_policy(policy, spec)
        return policy

    cdef const fc_direct_response *fixed(self, object spec) except? NULL:
        cdef fc_direct_response *fixed
        if spec is None:
            return NULL
        if len(spec.body) > FC_DIRECT_BODY_MAX:
            raise ValueError(
                f"a direct response body must have at most {FC_DIRECT_BODY_MAX} bytes, not {len(spec.body)}"
            )
        fixed = <fc_direct_response *>self.allocate(sizeof(fc_direct_response))
        fixed.status = spec.status
        fixed.type = self.slice(spec.content_type)
        fixed.body = self.bytes_of(spec.body)
        self.value(&fixed.location, spec.location)
        return fixed

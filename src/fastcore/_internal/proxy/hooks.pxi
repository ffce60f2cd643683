# The queue through which the proxy passes HTTP requests and responses to user-defined hooks. The queue's consumer runs
# the hooks and enforces their timeouts.

@dataclass(frozen=True)
class RouteHooks:
    """Selects a route's hooks: Python functions that inspect or change requests and responses in transit.

    Attributes:
        request: ID of the request hook, or None.
        response: ID of the response hook, or None.
        request_body: Maximum request body to buffer for the hook, in bytes. With 0, the hook sees no body.
        response_body: The same limit for response bodies.
        fail_open: Forward the request or response unchanged if the hook fails.
        request_types: The bodies to buffer: "all", or "json" for those whose Content-Type mentions JSON.
        response_types: Likewise, or "possible_json" for all but media and event streams. Of a larger body, the hook
            then gets the start.
    """

    request: int | None = None
    response: int | None = None
    request_body: int = 0
    response_body: int = 0
    fail_open: bool = False
    request_types: str = "all"
    response_types: str = "all"


HOOK_BODIES = {"all": FC_HOOK_ALL_BODIES, "json": FC_HOOK_JSON_BODIES, "possible_json": FC_HOOK_POSSIBLE_JSON}


cdef const fc_route_hooks *_hooks(_Memory memory, object spec) except? NULL:
    """Return the C form of the RouteHooks `spec`, in which -1 stands for no hook, or NULL if `spec` is None."""
    cdef fc_route_hooks *hooks
    if spec is None:
        return NULL
    hooks = <fc_route_hooks *>memory.allocate(sizeof(fc_route_hooks))
    hooks.request = -1 if spec.request is None else spec.request
    hooks.response = -1 if spec.response is None else spec.response
    hooks.request_body_max = _count(spec.request_body, "request_body")
    hooks.response_body_max = _count(spec.response_body, "response_body")
    hooks.fail_open = spec.fail_open
    hooks.request_bodies = <fc_hook_bodies><int>HOOK_BODIES[spec.request_types]
    hooks.response_bodies = <fc_hook_bodies><int>HOOK_BODIES[spec.response_types]
    return hooks


cdef struct owned_hooks:
    fc_hooks hooks
    PyObject *owner


cdef void _start_hook(fc_hook_call *call) noexcept with gil:
    """Wrap a call from the C engine in a HookCall, and pass it to the `start` callback of its Hooks."""
    cdef Hooks owner = <Hooks>(<owned_hooks *>call.hooks).owner
    cdef HookCall wrapper = HookCall.__new__(HookCall)
    wrapper.call = call
    wrapper.hooks = owner
    try:
        owner.start(wrapper)
    except BaseException:
        owner.reactor.report(owner)


cdef bytes _buffer_bytes(fc_grow *g):
    return g.p[:g.len] if g.len else b""


@cython.final
cdef class HookCall:
    """A request or response that is waiting for its hook.

    Call exactly one of `proceed`, `change`, `respond` and `fail`. A call that is garbage-collected first counts as
    failed.
    """

    cdef fc_hook_call *call
    # The queue that this hook call came from. This reference keeps it from being freed before the call completes.
    cdef Hooks hooks

    def __dealloc__(self):
        if self.call is not NULL:
            self._complete(FC_HOOK_FAILED, b"", b"")

    cdef int _complete(self, fc_hook_result result, bytes head, bytes body) except -1:
        """Hand the hook's result to the C engine, which takes the call back."""
        cdef fc_hook_call *call = self.call
        if call is NULL:
            raise RuntimeError(
                "a HookCall can be completed only once, and proceed(), change(), respond() or fail() was already called"
            )
        self.call = NULL
        fc_hooks_complete(call, result, fc_slice(head, len(head)), fc_slice(body, len(body)))
        return 0

    def proceed(self):
        """Let the proxy forward the request or response unchanged."""
        self._complete(FC_HOOK_UNCHANGED, b"", b"")

    def change(self, bytes head, bytes body=b"", *, bint wrote_headers=False):
        """Forward the request or response with new headers and, if its body was buffered, a new body.

        `head` holds the start line, the headers and the final empty line. The hook counts as failed if Content-Length
        or Transfer-Encoding does not match the body. `wrote_headers` reports that the hook has set a header, which
        `head` does not show if the client had sent the same value.
        """
        if self.call is not NULL:
            self.call.wrote_headers = wrote_headers
        self._complete(FC_HOOK_CHANGED, head, body)

    def respond(self, bytes head, bytes body=b""):
        """Respond to the client instead of forwarding the request.

        `head` holds the status line and headers, without the final empty line.
        """
        self._complete(FC_HOOK_RESPOND, head, body)

    def fail(self):
        """Report that the hook failed. The request then fails too, unless the route sets `fail_open`."""
        self._complete(FC_HOOK_FAILED, b"", b"")

    cdef fc_hook_call *waiting(self) except NULL:
        if self.call is NULL:
            raise RuntimeError(
                "cannot read this attribute of a HookCall that has already been completed; read it before calling "
                "proceed(), change(), respond() or fail()"
            )
        return self.call

    @property
    def function(self):
        """The ID of the hook function to run: the route's `RouteHooks.request` or `RouteHooks.response`."""
        return self.waiting().function

    @property
    def cancelled(self):
        """Whether the client's request has already ended, so that the hook's result would be discarded."""
        return self.waiting().owner is NULL

    @property
    def response(self):
        """Whether the message that waits for the hook is a response (True) or a request (False)."""
        return bool(self.waiting().response)

    @property
    def head(self):
        """The start line and headers of the HTTP request or response, as bytes."""
        return _buffer_bytes(&self.waiting().head)

    @property
    def body(self):
        """The body of the request or response, or None if the proxy did not buffer it for the hook."""
        cdef fc_hook_call *call = self.waiting()
        if not call.has_body or call.truncated:
            return None
        return _buffer_bytes(&call.body)

    @property
    def body_start(self):
        """The start of a response body that is too large to buffer, or else None."""
        cdef fc_hook_call *call = self.waiting()
        return _buffer_bytes(&call.body) if call.truncated else None

    @property
    def client(self):
        """The client's IP address, taking trusted proxies into account."""
        cdef fc_hook_call *call = self.waiting()
        return call.client[:call.client_len].decode("ascii")

    @property
    def log_fields(self):
        """A dict with the request's `request_id` and `trace_id`, as in the access log. The trace ID may be None."""
        cdef fc_hook_call *call = self.waiting()
        return {"request_id": call.request_id.decode("ascii"), "trace_id": call.trace_id.decode("ascii") or None}

    @property
    def subject(self):
        """The authenticated user, or empty bytes for an anonymous request."""
        return _buffer_bytes(&self.waiting().subject)


@cython.final
# The garbage collector must not clear the attributes, because C code may still call back into this object.
@cython.no_gc_clear
cdef class Hooks:
    """The queue of requests and responses that are waiting for hooks.

    Args:
        start: Called on the reactor with each HookCall. It must not block.
        max_pending: Maximum number of queued and running calls. Further requests get a 503.
    """

    cdef owned_hooks *owned
    cdef readonly Reactor reactor
    cdef object start

    def __init__(self, Reactor reactor, start, *, max_pending=1024):
        if self.owned is not NULL:
            raise RuntimeError("Hooks is already initialized")
        self.owned = <owned_hooks *>calloc(1, sizeof(owned_hooks))
        if self.owned is NULL:
            raise MemoryError
        self.reactor = reactor
        self.start = start
        self.owned.hooks.loop = reactor.loop
        self.owned.hooks.waiting_max = _count(max_pending, "max_pending")
        self.owned.owner = <PyObject *>self
        self.owned.hooks.start = _start_hook

    def __dealloc__(self):
        # Free the C struct only if no waiting request or scheduled callback points to it. Otherwise leak it; that
        # happens only at process exit.
        if self.owned is not NULL and not self.owned.hooks.waiting:
            free(self.owned)

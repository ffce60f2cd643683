# Fills a C route from the gateway's validated `Route` model. A new route setting needs one line here.
#
# `source` is the gateway's `RouteSource`. It supplies what the model alone does not determine. Durations in the model
# are in milliseconds.

# WebSocket tunnels are often idle for long periods, so nginx's default of 60 s would disconnect them.
cdef uint32_t TUNNEL_IDLE_MS = 3_600_000

# Percentage of an upstream's adaptive concurrency limit that a route may use, by its `importance` setting. All values
# exceed 50, because the limit grows only while more than half of it is in use.
IMPORTANCE_PERCENT = {"high": 100, "normal": 85, "low": 60}


cdef int _fill_route(_Memory memory, fc_route *out, object route, object source) except -1:
    """Fill in the settings that apply to every route."""
    out.log = route.access_log
    out.internal = route.internal
    out.intercepts_errors = route.intercept_errors
    if route.error_pages:
        out.error_pages = _error_pages(memory, route.error_pages)
        out.error_pages_len = len(route.error_pages)
    out.allows_http = route.scheme == "http"
    out.ignore_client_abort = route.ignore_client_abort
    is_cost_in_header = isinstance(route.cost, str)
    out.cost = 1 if is_cost_in_header else route.cost
    out.cost_header = memory.slice(route.cost.removeprefix("header:") if is_cost_in_header else "")
    out.body_bytes_max = route.limits.body_bytes
    out.ip_filter = memory.bytes_of(route.ip_filter.table if route.ip_filter else b"")
    out.reply_edits = _edits(memory, source.reply_edits(route), FC_EDIT_RESPONSE_HEADERS)
    if route.response_cookies:
        _cookie_edits(memory, out, route.response_cookies)
    if route.auth:
        out.auth = _auth(memory, source.auth(route.auth), source)
    if route.cors:
        out.cors = _cors(memory, route.cors)
    if route.compress:
        out.coding = _coding(memory, route.compress)
    if route.static:
        out.files = _static_files(memory, route.static, route.path)
    if route.redirect or route.respond:
        out.fixed = _direct_response(memory, route)
    # A request hook sees the edited request, even on a route without an upstream.
    _rewrite(memory, out, route.rewrite)
    out.request_edits = _edits(memory, source.request_edits(route), FC_EDIT_REQUEST_HEADERS)
    out.query_edits = _edits(memory, route.request_query.edits() if route.request_query else (), FC_EDIT_QUERY)
    _header_names(memory, out, source.header_names(route))
    out.hooks = _hooks(memory, source.hooks(route))
    # These are defaults. `_fill_forwarding` sets the timeouts and attempts of a route with an upstream.
    out.first_byte_ms = 60_000
    out.between_bytes_ms = 60_000
    out.tunnel_idle_ms = TUNNEL_IDLE_MS
    out.share_percent = IMPORTANCE_PERCENT[route.importance]
    out.attempts = 1
    return 0


cdef int _fill_forwarding(_Memory memory, fc_route *out, object route, object upstream, object source) except -1:
    """Fill in the settings of a route that forwards requests. `upstream` is the model of its upstream."""
    if route.rewrite.location is not False:  # False disables it. An empty list still reverses the prefix rewrite.
        _location(memory, &out.location, route.rewrite, upstream.tls is not None)
    kind, _, name = (upstream.hash_on or "client_ip").partition(":")
    out.hash_on = <fc_hash_on><int>HASH_ON[kind]
    out.hash_name = memory.slice(name)
    out.first_byte_ms = _timeout(source, route, "first_byte", stream=False)
    out.between_bytes_ms = _timeout(source, route, "between_bytes", stream=False)
    out.stream_idle_ms = _timeout(source, route, "between_bytes", stream=True)
    out.total_ms = _timeout(source, route, "total", stream=False)
    out.buffer_requests = route.buffering.requests
    out.buffer_responses = route.buffering.responses
    out.attempts = 1 + upstream.retries.attempts if route.retries else 1
    for condition in upstream.retries.on:
        out.retry.on |= <uint32_t>RETRY_ON.get(condition, 0)
    fill_statuses(&out.retry.statuses, upstream.retries.statuses())
    out.retry.any_method = route.retry_any_method
    if upstream.grpc:
        out.grpc.enabled = True
        # The default body limit does not apply to gRPC calls. Only one that the route sets explicitly does.
        out.grpc.unlimited_body = "body_bytes" not in route.limits.model_fields_set
        out.grpc.first_byte_ms = _timeout(source, route, "first_byte", stream=True)
        out.grpc.between_bytes_ms = _timeout(source, route, "between_bytes", stream=True)
        out.grpc.failures = upstream.grpc.failure_mask()
    if route.cache and source.has_cache:
        out.cache = _cache(memory, route.cache, source.cache_id(route))
    return 0


cdef uint32_t _timeout(object source, object route, str name, bint stream) except? 0xffffffff:
    return _ms(source.timeout(route, name, stream=stream) / 1000, name)

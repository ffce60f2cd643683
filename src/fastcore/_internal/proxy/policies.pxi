# Fills the C struct of each route policy from its validated section of the gateway's settings.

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
PATH_PARTS = {"literal": FC_PART_LITERAL, "param": FC_PART_PARAM, "tail": FC_PART_TAIL}


cdef int _value(_Memory memory, fc_value *out, object parts) except -1:
    """Convert the parts of a parsed template, such as literals and request attributes, to `out`."""
    cdef fc_value_part *items = <fc_value_part *>memory.allocate(len(parts) * sizeof(fc_value_part))
    for i, part in enumerate(parts):
        items[i].kind = <fc_value_kind><int>VALUE_PARTS[part.kind]
        items[i].text = memory.slice(part.text)
    out.parts = items
    out.parts_len = len(parts)
    return 0


cdef const fc_edits *_edits(_Memory memory, object spec, fc_edit_target target) except? NULL:
    """Return the C form of a list of header or query transforms, or NULL if it is empty."""
    if not spec:
        return NULL
    if len(spec) > FC_EDITS_MAX:  # The settings' validation does not count the transforms that the gateway adds.
        raise ValueError(
            f"a route's list of header or query transforms must have at most {FC_EDITS_MAX} entries, not {len(spec)}"
        )
    cdef fc_edits *edits = <fc_edits *>memory.allocate(sizeof(fc_edits))
    cdef fc_edit *items = <fc_edit *>memory.allocate(len(spec) * sizeof(fc_edit))
    for i, edit in enumerate(spec):
        items[i].kind = <fc_edit_kind><int>EDITS[edit.kind]
        items[i].name = memory.slice(edit.name)
        items[i].secure_only = edit.secure_only
        _value(memory, &items[i].value, edit.value)
    edits.edits = items
    edits.len = len(spec)
    edits.target = target
    return edits


cdef int _header_names(_Memory memory, fc_route *out, frozenset names) except -1:
    """Store the names of the request headers that a route sets or reads. Routes share equal arrays."""
    if names not in memory.shared:
        memory.shared[names] = <size_t>memory.slices(names)
    out.header_names = <const fc_slice *><size_t>memory.shared[names]
    out.header_names_len = len(names)
    return 0


cdef int _rewrite(_Memory memory, fc_route *out, object rewrite) except -1:
    """Store the route's template for the upstream path, and its choice of Host header, in `out`."""
    cdef fc_path_part *items
    parts = rewrite.path_parts()
    if parts:
        items = <fc_path_part *>memory.allocate((len(parts) + 1) * sizeof(fc_path_part))
        for i, part in enumerate(parts):
            items[i].kind = <fc_part_kind><int>PATH_PARTS[part.kind]
            items[i].text = memory.slice(part.text)
        out.parts = items
        out.parts_len = len(parts)
    if rewrite.host == "preserve":
        out.host_mode = FC_HOST_PRESERVE
    elif rewrite.host == "upstream":
        out.host_mode = FC_HOST_UPSTREAM
    else:
        out.host_mode = FC_HOST_LITERAL
        out.host = memory.slice(rewrite.host)
    return 0


cdef int _location(_Memory memory, fc_location_policy *out, object rewrite, bint upstream_tls) except -1:
    """Store the rules that map path prefixes in the upstream's Location headers back to the client's."""
    pairs = [(rule.from_, rule.to) for rule in rewrite.location]
    # The last pair reverses the route's own prefix rewrite. It becomes `out.prefixes`, not one of the rules.
    pairs.append((rewrite.add_prefix or "", rewrite.strip_prefix or ""))
    cdef fc_location_rule *rules = <fc_location_rule *>memory.allocate(len(pairs) * sizeof(fc_location_rule))
    for i, (prefix, replacement) in enumerate(pairs):
        rules[i].upstream = memory.slice(prefix.rstrip("/"))
        rules[i].client = memory.slice(replacement.rstrip("/"))
    out.enabled = True
    out.upstream_tls = upstream_tls
    out.rules = rules
    out.rules_len = len(pairs) - 1
    out.prefixes = rules[out.rules_len]
    return 0


cdef const fc_cors *_cors(_Memory memory, object spec) except NULL:
    """Return the C form of a CORS policy. An origin with a wildcard is split into the text before and after it."""
    cdef fc_cors *cors = <fc_cors *>memory.allocate(sizeof(fc_cors))
    cdef fc_origin *origins = <fc_origin *>memory.allocate(len(spec.origins) * sizeof(fc_origin))
    for origin in spec.origins:
        if origin == "*":
            cors.any = True
            continue
        before, star, after = origin.partition("*")
        origins[cors.origins_len].text = memory.slice(before)
        origins[cors.origins_len].after = memory.slice(after)
        origins[cors.origins_len].pattern = bool(star)
        cors.origins_len += 1
    cors.origins = origins
    cors.credentials = spec.credentials
    cors.methods = memory.slice(", ".join(spec.methods or ()))
    cors.headers = memory.slice(", ".join(spec.headers or ()))
    cors.expose = memory.slice(", ".join(spec.expose))
    cors.max_age_s = _count(spec.max_age // 1000, "max_age")
    return cors


cdef const fc_coding_policy *_coding(_Memory memory, object spec) except NULL:
    cdef fc_coding_policy *coding = <fc_coding_policy *>memory.allocate(sizeof(fc_coding_policy))
    coding.types = memory.slices(spec.types)
    coding.types_len = len(spec.types)
    coding.min_bytes = spec.min_bytes
    coding.gzip_level = spec.gzip
    coding.br_quality = spec.br
    return coding


cdef const fc_cache_policy *_cache(_Memory memory, object spec, bytes route_id) except NULL:
    """Return the C form of a route's cache settings, whose durations are in milliseconds."""
    cdef fc_cache_policy *policy = <fc_cache_policy *>memory.allocate(sizeof(fc_cache_policy))
    cdef fc_status_ttl *ttls = <fc_status_ttl *>memory.allocate(len(spec.default_ttl) * sizeof(fc_status_ttl))
    memcpy(policy.route_id, PyBytes_AS_STRING(route_id), min(<size_t>len(route_id), sizeof(policy.route_id)))
    for i, status in enumerate(sorted(spec.default_ttl)):  # A code such as "404" sorts before its class, "4xx".
        ttls[i].statuses = _status_range(status)
        ttls[i].seconds = _count(spec.default_ttl[status] // 1000, "default_ttl")
    policy.ttls = ttls
    policy.ttls_len = len(spec.default_ttl)
    policy.overrides = spec.override
    policy.session_cookies = memory.slices(spec.session_cookies)
    policy.session_cookies_len = len(spec.session_cookies)
    policy.key_headers = memory.bytes_of("\n".join(spec.key_headers).encode())
    policy.heuristic_max_s = _count(spec.heuristic_max // 1000, "heuristic_max")
    policy.while_revalidate_s = _count(spec.stale_while_revalidate // 1000, "stale_while_revalidate")
    policy.if_error_s = _count(spec.stale_if_error // 1000, "stale_if_error")
    policy.ignore_client = spec.ignore_client
    policy.store_cookies = spec.store_set_cookie
    policy.ignore_cookies = spec.ignore_cookies or bool(spec.session_cookies)
    policy.per_user = spec.per_user
    policy.wait_ms = _ms(spec.WAIT_SECONDS, "wait")
    policy.item_max = spec.max_body
    return policy


cdef const fc_direct_response *_direct_response(_Memory memory, object route) except NULL:
    """Return the C form of a route's `redirect` or `respond` setting, which the proxy answers by itself."""
    cdef fc_direct_response *fixed = <fc_direct_response *>memory.allocate(sizeof(fc_direct_response))
    fixed.status = (route.redirect or route.respond).status
    body = route.respond.content() if route.respond else b""
    fixed.body = memory.bytes_of(body)
    fixed.type = memory.slice(route.respond.media_type() if body else "")
    location = route.redirect.location() if route.redirect else ()
    _value(memory, &fixed.location, location)
    return fixed


cdef fc_status_range _status_range(str status):
    """Convert a status such as "503", or a class such as "5xx"."""
    return fc_status_range(int(status.replace("x", "0")), int(status.replace("x", "9")))


cdef int _cookie_edits(_Memory memory, fc_route *out, dict spec) except -1:
    """Store one edit for each cookie attribute in `spec`. True sets a flag, and False removes the attribute."""
    cdef size_t count = sum(map(len, spec.values()))
    cdef fc_cookie_edit *edits = <fc_cookie_edit *>memory.allocate(count * sizeof(fc_cookie_edit))
    out.cookie_edits = edits
    # Sort from the least to the most specific: wildcards from the shortest to the longest, and then exact names.
    for cookie in sorted(spec, key=lambda name: (not name.endswith("*"), len(name))):
        for attribute, value in spec[cookie].items():
            if value is True:
                text = attribute
            elif value is False:
                text = ""
            else:
                text = f"{attribute}={value}"
            edits[out.cookie_edits_len] = fc_cookie_edit(memory.slice(cookie), memory.slice(attribute), memory.slice(text))
            out.cookie_edits_len += 1
    return 0


cdef const fc_error_page *_error_pages(_Memory memory, dict spec) except NULL:
    cdef fc_error_page *pages = <fc_error_page *>memory.allocate(len(spec) * sizeof(fc_error_page))
    for i, status in enumerate(sorted(spec)):  # A code such as "404" sorts before its class, "4xx".
        pages[i].statuses = _status_range(status)
        pages[i].uri = memory.slice(spec[status])
    return pages


cdef const fc_static_files *_static_files(_Memory memory, object spec, object prefix) except NULL:
    """Return the C form of a route's static file settings. `prefix` is the URL path under which the files appear."""
    cdef fc_static_files *files = <fc_static_files *>memory.allocate(sizeof(fc_static_files))
    # The prefix is stored decoded, and without repeated or trailing slashes.
    segments = unquote_to_bytes(prefix or "").split(b"/")
    files.prefix = memory.bytes_of(b"".join([b"/" + segment for segment in segments if segment]))
    directory, placeholder, after_host = (spec.directory or "").partition("{host}")
    files.directory = memory.slice(directory)
    if placeholder:
        files.after_host = memory.slice(after_host)
    files.suffixes = memory.slices([name.removeprefix("{path}") for name in spec.try_files])
    files.suffixes_len = len(spec.try_files)
    files.file = memory.slice(spec.file)
    files.index = memory.slice(spec.index)
    if spec.fallback:
        base = (prefix or "").rstrip("/")
        files.fallback = memory.slice(f"{base}/{spec.fallback.lstrip('/')}")
    files.cache_control = memory.slice(spec.cache_control)
    types = spec.media_types()
    files.types = _media_types(memory, types)
    files.types_len = len(types)
    files.precompressed = spec.precompressed
    files.dotfiles = spec.dotfiles
    files.follows_links = spec.follow_symlinks
    return files


cdef const fc_media_type *_media_types(_Memory memory, tuple pairs) except NULL:
    """Return a C array of the (extension, media type) `pairs`, sorted by extension. Routes share equal arrays."""
    cdef fc_media_type *types
    if pairs not in memory.shared:
        types = <fc_media_type *>memory.allocate(len(pairs) * sizeof(fc_media_type))
        for i, (extension, media_type) in enumerate(sorted(pairs)):
            types[i].extension = memory.slice(extension)
            types[i].type = memory.slice(media_type)
        memory.shared[pairs] = <size_t>types
    return <const fc_media_type *><size_t>memory.shared[pairs]

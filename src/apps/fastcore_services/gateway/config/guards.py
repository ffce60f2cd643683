"""The protections of a route, as values that can be compared with those of other routes.

If a path matches route A, but an upstream could read it as a path of route B, the router rejects it unless A has all
of B's guards.
"""

from collections import Counter
from collections.abc import Callable, Hashable

from fastcore.hooks import fold_header_name
from fastcore_client._shared.units import Address
from fastcore_services.gateway.config.header_policies import FORWARDING
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.target_address import Service


def access_guards_of(route: Route) -> set[Hashable]:
    """Return a set with one hashable value for each access check of the route, for comparison with other routes.

    The checks are an IP filter, authentication, required scopes, a request hook and a static error response.
    """
    guards: set[Hashable] = set()
    if route.ip_filter and route.ip_filter.table:
        guards.add(("ip_filter", route.ip_filter.table))
    if route.auth is not None:
        guards.add(("auth", frozenset(route.auth.providers)))
        guards.update(("scope", scope) for scope in route.auth.scopes)
        guards.update(("claim", claim, frozenset(values or ())) for claim, values in route.auth.claims.items())
        if route.auth.required:
            guards.add("auth_required")
    if route.hooks is not None and route.hooks.on_request is not None:
        guards.add(("on_request", route.hooks.on_request, route.hooks.on_failure))
    if route.respond is not None and route.respond.status >= 400:
        guards.add("denied")
    if route.internal:
        guards.add("internal")
    return guards


def guards_of(route: Route) -> set[Hashable]:
    """Return the access checks, the rate limits, and the rules that keep data from the upstream or the client."""
    guards = access_guards_of(route) | {("rate_limit", name) for name in route.rate_limits}
    for key in ("hooks", "request_json", "response_json"):
        if (section := getattr(route, key)) is not None:
            guards.add((key, section.model_dump_json()))
    for key in ("request_headers", "request_query"):
        guards.update((key, name) for name in overwritten_names(route, key, ("remove", "rename")))
    set_headers = route.response_headers.set if route.response_headers else {}
    for name, value in set_headers.items():
        if name.lower() == "content-security-policy" and "sandbox" in value:  # It keeps uploads from running scripts.
            guards.add(("sandbox", value))
    return guards


def protections_of(route: Route) -> set[Hashable]:
    """Return the guards, and everything else whose loss makes it an error if another route shadows this one."""
    protections = guards_of(route)
    # Every route has the default body limit, so it counts only if the route has `limits` of its own.
    if route.limits.body_bytes and route.limits.model_fields_set:
        protections.add(("body_bytes", route.limits.body_bytes))
    if response := route.respond or route.redirect:
        protections.add(response.model_dump_json())
    for key in ("request_headers", "request_query", "response_headers"):
        if transforms := getattr(route, key):
            # Setting a request value overrides what the client sent, and removing a response header hides it from the
            # client.
            protective_kind = "remove" if key == "response_headers" else "set"
            protections.update((key, edit) for edit in transforms.edits() if edit.kind == protective_kind)
    return protections


def overwritten_names(route: Route, key: str, actions: tuple[str, ...] = ("remove", "rename", "set")) -> set[str]:
    """Return the names whose client values the `actions` of the transforms `key` discard, and not every route does."""
    transforms = getattr(route, key)
    names: set[str] = set()
    for action in actions:
        names.update(getattr(transforms, action, ()))
    if key == "request_headers":  # The gateway itself overwrites the forwarding headers on every route.
        return {name for name in map(fold_header_name, names) if not FORWARDING.fullmatch(name)}
    return names


def number_backends(settings: Gateway, maybe_yield: Callable[[], None]) -> dict[str | None, int]:
    """Return a positive number for each upstream that has no server in common with another one."""
    servers = {}
    for name, upstream in settings.upstreams.items():
        servers[name] = {_server(target.address) for target in upstream.targets}
        maybe_yield()
    upstreams_per_server: Counter[Hashable] = Counter()
    for own_servers in servers.values():
        upstreams_per_server.update(own_servers)
    numbers: dict[str | None, int] = {}
    for number, (name, own_servers) in enumerate(servers.items(), 1):
        if all(upstreams_per_server[server] == 1 for server in own_servers):
            numbers[name] = number
    return numbers


def upstreams_of(route: Route) -> set[str]:
    """Return the names of the upstreams that can respond to the route's requests."""
    if route.split is not None:
        return {share.upstream for share in route.split.shares}
    return set() if route.upstream is None else {route.upstream}


def find_aliases(settings: Gateway) -> dict[str, set[str]]:
    """Return a set of names for each upstream. The sets of two upstreams intersect if they have a server in common."""
    first_users: dict[Hashable, str] = {}  # Each server stands for the name of the first upstream that has it.
    aliases = {}
    for name, upstream in settings.upstreams.items():
        servers = [_server(target.address) for target in upstream.targets]
        aliases[name] = {first_users.setdefault(server, name) for server in servers}
    return aliases


def _server(address: Address | Service) -> Hashable:
    """Return a value that identifies a server. All spellings of the loopback address count as one host."""
    if isinstance(address, Service):
        return address
    return address.port if address.host.startswith(("127.", "::1", "localhost")) else address

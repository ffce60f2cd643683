"""Loads the gateway's settings and runs all validation checks."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from pydantic import ValidationError

from fastcore_client._shared.units import Address, parse_address
from fastcore_services.common.config.addresses import check_addresses
from fastcore_services.common.config.base import Finding, Section, listed
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.service_settings import ServiceSettings
from fastcore_services.common.config.tls import check_control_tls
from fastcore_services.common.config.tracing import check_tracing
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config import provider_keys, validation
from fastcore_services.gateway.config.acme import check_acme
from fastcore_services.gateway.config.auth import Provider
from fastcore_services.gateway.config.cache import check_cache
from fastcore_services.gateway.config.compression import check_compress
from fastcore_services.gateway.config.group_bypasses import find_bypasses
from fastcore_services.gateway.config.groups import RouteTree
from fastcore_services.gateway.config.header_policies import check_header_policies
from fastcore_services.gateway.config.hooks import check_hooks, check_imports
from fastcore_services.gateway.config.limits import RateLimit, check_limit, check_limit_names
from fastcore_services.gateway.config.listeners import check_listeners
from fastcore_services.gateway.config.model import Gateway, Route, Upstream
from fastcore_services.gateway.config.plans import Plan
from fastcore_services.gateway.config.redis import check_redis
from fastcore_services.gateway.config.route_claims import check_route_claims
from fastcore_services.gateway.config.route_table import check_table
from fastcore_services.gateway.config.static import check_static
from fastcore_services.gateway.config.store import check_store
from fastcore_services.gateway.config.tls import GatewayTls, check_gateway_tls
from fastcore_services.gateway.problems.conditions import CONDITIONS

PREFIX = "FASTCORE_GATEWAY_"


def _located_findings(loaded: Loaded[Gateway], environ: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the results of `_findings` in terms of the groups and files that the user has written."""
    tree = loaded.layout
    if not isinstance(tree, RouteTree):  # The file is damaged.
        return

    def located(at: Path, text: str) -> str:
        """Return the message `text` with routes named as the user wrote them, and with a hint for inherited values."""
        is_route_key = len(at) > 2 and at[0] == "routes"  # The path is then ("routes", index, key, ...).
        # For an unknown key or name, the remedy is to correct it, so that error gets no hint.
        if is_route_key and tree.is_inherited(at) and not text.startswith("unknown"):
            _, index, key, *_ = at
            if index in tree.remainders:
                return f"{text} (it applies to the rest of the prefix of {tree.describe_route(int(index))})"
            text += f" (inherited by routes[{index}], which can switch it off with `{key}: false`)"
        return re.sub(r"routes\[(\d+)\]", lambda found: tree.describe_route(int(found[1])), text)

    def warn(at: Path, text: str) -> None:
        loaded.warnings.append(str(loaded.problem(at, located(at, text))))

    reported = set()
    for at, text in _findings(loaded, environ, tree, warn):
        if isinstance(text, validation.Inapplicable) and tree.is_inherited(at):
            continue
        # An error in an inherited value is found once per route, but is written, and reported, only once.
        written = (tree.written_path(at), text)
        if written not in reported:
            reported.add(written)
            yield at, located(at, text)
    if not loaded.settings:
        return
    # The search for bypasses needs valid settings.
    if not reported:
        for group, index in find_bypasses(tree.protected, loaded.settings):
            text = (
                f"{tree.describe_route(index)} can take requests under this group's prefix without the group's access "
                "checks; give the group a higher priority"
            )
            loaded.add_problems([loaded.written_problem(group.at, text)])
    # Only the timeouts that are set explicitly apply to gRPC streams. Mark those from `defaults` as not set, because
    # they are meant for all routes and must not end a quiet stream.
    for index, route in enumerate(loaded.settings.routes):
        for name in list(route.timeouts.model_fields_set):
            written_at = tree.written_path(("routes", index, "timeouts", name))
            if written_at[0] == "defaults":
                route.timeouts.model_fields_set.remove(name)


def _findings(
    loaded: Loaded[Gateway],
    environ: Mapping[str, str],
    tree: RouteTree,
    warn: Callable[[Path, str], None],
) -> Iterator[Finding]:
    """Yield (config path, message) for errors that involve several settings, such as a reference to an unknown
    upstream.

    Sections that failed schema validation are skipped, because their errors have already been reported.
    """
    data = loaded.data
    raw_upstreams = _as_dict(data.get("upstreams"))
    raw_routes = _as_list(data.get("routes"))
    raw_providers = _as_dict(_as_dict(data.get("auth")).get("providers"))
    control: Address | None
    if settings := loaded.settings:
        # Use the loaded auth providers instead of copies, because the keys read during validation are stored on them.
        upstreams = settings.upstreams
        routes = dict(enumerate(settings.routes))
        providers = settings.auth.providers
        listen = tuple(listener.address for listener in settings.listen)
        control = settings.control
        tls = settings.tls
    else:
        upstreams = _valid_sections(Upstream, raw_upstreams.items())
        routes = _valid_sections(Route, enumerate(raw_routes))
        providers = _valid_sections(Provider, raw_providers.items())
        listen, control = _valid_addresses(data)
        tls = _valid_sections(GatewayTls, [("tls", data.get("tls", {}))]).get("tls", GatewayTls())
    if control is not None:
        has_token = data.get("control_token") is not None
        yield from check_addresses(listen, tuple(listener.address for listener in tls.listen), control, has_token)
    yield from check_gateway_tls(tls)
    if tls.acme is not None:
        yield from check_acme(tls.acme, bool(listen))
    if settings:
        yield from check_control_tls(settings.control_tls, settings.control)
        yield from provider_keys.check_forward_auth_routes(settings)
        yield from check_route_claims(settings, warn)
        yield from check_store(settings)
        yield from check_header_policies(settings)
        yield from check_tracing(settings.tracing)
        yield from check_listeners(settings)
        yield from check_compress(("defaults", "compress"), settings.defaults.compress)
    for name, upstream in upstreams.items():
        yield from validation.check_upstream(name, upstream)
    for index, raw in enumerate(raw_routes):
        if isinstance(raw, dict) and index not in tree.remainders:
            yield from validation.check_route_shape(index, raw)
    defined = set(raw_upstreams)
    for index, route in routes.items():
        yield from validation.check_route(index, route, defined)
        yield from validation.check_route_transforms(index, route)
        if route.static is not None:
            yield from check_static(("routes", index, "static"), route.static, warn)
        if settings:
            yield from check_cache(("routes", index, "cache"), route.cache, settings.cache.memory)
            yield from check_hooks(("routes", index, "hooks"), route.hooks, route.cache is not None)
    if settings:
        yield from check_redis(settings.redis, shares_cache=settings.cache.shared)
        hooks = {index: route.hooks for index, route in routes.items() if route.hooks is not None}
        yield from check_imports(hooks, settings.hooks.directory)
    yield from validation.check_names(routes)
    yield from _limit_findings(loaded, routes)
    yield from _auth_findings(providers, set(raw_providers), routes, environ, warn)
    yield from check_table(routes, tree.remainders, settings, warn)


def _auth_findings(
    valid: Mapping[str, Provider],
    defined: set[str],
    routes: Mapping[int, Route],
    environ: Mapping[str, str],
    warn: Callable[[Path, str], None],
) -> Iterator[Finding]:
    """Yield the errors in the `valid` auth providers and in the routes' `auth`. `defined` names all providers."""
    for name, provider in valid.items():
        yield from provider_keys.check_provider(name, provider, warn)
    yield from provider_keys.check_claim_headers(valid)
    for index, route in routes.items():
        if route.auth is not None:
            yield from provider_keys.check_route_auth(("routes", index, "auth"), route.auth, defined)


def _limit_findings(loaded: Loaded[Gateway], routes: Mapping[int, Route]) -> Iterator[Finding]:
    """Yield the errors in the rate limits, and in the references to them from `defaults` and the routes."""
    known = _as_dict(loaded.data.get("rate_limits"))
    has_redis = loaded.data.get("redis") is not None
    plans = _valid_sections(Plan, _as_dict(loaded.data.get("plans")).items())
    of_plans = {name for plan in plans.values() for name in plan.rate_limits}
    for name, limit in _valid_sections(RateLimit, known.items()).items():
        yield from check_limit(name, limit, has_redis=has_redis, is_in_plan=name in of_plans)
    defaults = _as_dict(loaded.data.get("defaults"))
    default_limits = _as_list(listed(defaults.get("rate_limits")))
    yield from check_limit_names(("defaults", "rate_limits"), [str(name) for name in default_limits], known)
    for index, route in routes.items():
        yield from check_limit_names(("routes", index, "rate_limits"), route.rate_limits, known)


def _as_dict(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []


def _valid_sections[Kind: Section](kind: type[Kind], items: Iterable[tuple[Any, Any]]) -> dict[Any, Kind]:
    """Parse each (key, raw section) as `kind`, and return those that are valid by key."""
    sections = {}
    for key, raw in items:
        try:
            sections[key] = kind.model_validate(raw)
        except ValidationError:
            continue
    return sections


def _valid_addresses(data: Mapping[str, Any]) -> tuple[tuple[Address, ...], Address | None]:
    """Return the listen and control addresses that can be parsed, from settings that failed validation."""
    defaults = Gateway()
    raw = data.get("listen")
    if raw is None:
        listen = [defaults.listen[0].address]
    else:
        parsed = [_address(entry) for entry in _as_list(listed(raw))]
        listen = [address for address in parsed if address]
    control = _address(data["control"]) if "control" in data else defaults.control
    return tuple(listen), control


def _address(value: Any) -> Address | None:
    text = value.get("address") if isinstance(value, dict) else value
    try:
        return parse_address(text.strip() if isinstance(text, str) else text)
    except ValueError:
        return None


_settings = ServiceSettings(
    Gateway,
    PREFIX,
    scoped_tokens=("consumers_token",),
    partial_findings=_located_findings,
    layout=RouteTree,
    conditions=CONDITIONS,
)
load_settings = _settings.load
checked = _settings.checked

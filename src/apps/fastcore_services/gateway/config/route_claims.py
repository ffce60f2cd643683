"""The claims that a route names in its rules, templates and rate limits, and their validation."""

from collections.abc import Callable, Iterable, Iterator

from fastcore._internal.proxy.limits import LIMITS_MAX
from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.plans import Plan, check_plans
from fastcore_services.gateway.config.transforms import parse_template
from fastcore_services.gateway.config.validation import Inapplicable


def plans_of(settings: Gateway, route: Route) -> Iterable[Plan]:
    """Return the plans whose limits can apply on the route."""
    names = route.auth.providers if route.auth else ()
    for name in names:
        provider = settings.auth.providers.get(name)
        if provider and (provider.has_consumers or provider.claim_with_plan):
            return settings.plans.values()
    return ()


def providers_of_consumers(settings: Gateway) -> set[str]:
    """Return the providers whose subjects count as the consumers with the same names.

    The names of unrelated users, such as the staff, must not be taken for those of customers. So unless a provider says
    otherwise, this requires that the routes treat its tokens and the consumers' keys as alternatives.
    """
    providers = settings.auth.providers
    with_keys = {name for name, provider in providers.items() if provider.has_consumers}
    alternatives = set() if with_keys else set(providers)
    for route in settings.routes if with_keys else ():
        if route.auth and not with_keys.isdisjoint(route.auth.providers):
            alternatives.update(route.auth.providers)
    return {
        name
        for name, provider in providers.items()
        if settings.plans and (provider.plan_claim or (provider.claim_with_plan and name in alternatives))
    }


def claims_read(settings: Gateway, route: Route, *, with_plans: bool = True) -> set[str]:
    """Return the claims whose values the route's templates and rate limits use, and `with_plans` those of the plans."""
    parts = list(parse_template(route.redirect.to)) if route.redirect else []
    for transforms in (route.request_headers, route.request_query, route.response_headers):
        if transforms:
            for edit in transforms.edits():
                parts += edit.value
    claims = {part.text for part in parts if part.kind == "claim"}
    limits = set(route.rate_limits)
    for plan in plans_of(settings, route) if with_plans else ():
        limits.update(plan.rate_limits)
    for _, source in _limit_sources(settings, limits):
        kind, _, name = source.partition(":")
        if kind == "claim":
            claims.add(name)
    return claims


def check_route_claims(settings: Gateway, warn: Callable[[Path, str], None]) -> Iterator[Finding]:
    """Yield errors for routes that depend on a user or a claim that they cannot have, and for plans."""
    yield from check_plans(settings.plans, settings.rate_limits)
    for name, provider in settings.auth.providers.items():
        if provider.has_consumers and not settings.plans:
            yield ("auth", "providers", name), "consumers require at least one plan, such as `plans: {unlimited: {}}`"
    _warn_about_inferred_consumers(settings, warn)
    for index, route in enumerate(settings.routes):
        at = ("routes", index)
        if route.auth is None:
            for name, source in _limit_sources(settings, route.rate_limits):
                if source == "user" or source.startswith("claim:"):
                    message = f"{name} counts by {source}, which requires `auth` on this route"
                    yield (*at, "rate_limits"), Inapplicable(message)
            continue
        if route.auth.claims and not route.auth.required:
            yield (*at, "auth", "claims"), "claims cannot be combined with `required: false`, which admits everyone"
        plans = plans_of(settings, route)
        if any(len({*route.rate_limits, *plan.rate_limits}) > LIMITS_MAX for plan in plans):
            yield at, f"this route and a plan must have at most {LIMITS_MAX} rate limits together"
        providers = settings.auth.providers
        # With any other provider, the claim `plan` can have values that are not listed here.
        if all(name in providers and providers[name].has_consumers for name in route.auth.providers):
            for plan in route.auth.claims.get("plan", ()):
                if plan not in settings.plans:
                    yield (*at, "auth", "claims", "plan"), f"unknown plan {plan!r}"
        claims_per_provider = [providers[name].claims for name in route.auth.providers if name in providers]
        # A provider with no list of claims can have any claim.
        if claims_per_provider and all(claims_per_provider):
            known = set().union(*claims_per_provider)
            if plans:
                known.add("plan")
            needed = {*route.auth.claims, *claims_read(settings, route, with_plans=False)}
            for claim in sorted(needed - known):
                yield at, f"no provider of this route has the claim {claim!r}; they have {', '.join(sorted(known))}"


def _warn_about_inferred_consumers(settings: Gateway, warn: Callable[[Path, str], None]) -> None:
    """Warn about each provider for which the routes leave open whether its users are the consumers."""
    providers = settings.auth.providers
    linked = providers_of_consumers(settings)
    with_keys = {name for name, provider in providers.items() if provider.has_consumers}
    doubtful = set(linked) if len(linked) > 1 else set()
    for route in settings.routes if with_keys else ():
        if route.auth and with_keys.isdisjoint(route.auth.providers):
            doubtful.update(route.auth.providers)
    for name, provider in providers.items():
        if name not in doubtful or provider.plan_claim is not None or not provider.claim_with_plan:
            continue
        if name in linked:
            effect = "on all routes, a user of this provider counts as the consumer with the same name"
        else:
            effect = "suspending a consumer does not stop this provider's user with the same name"
        advice = "write `plan_claim: plan` if its users are consumers, or `plan_claim: false` if they are not"
        warn(("auth", "providers", name), f"{effect}; {advice}")


def _limit_sources(settings: Gateway, names: Iterable[str]) -> list[tuple[str, str]]:
    """Return (limit, source) for each source of the keys of the rate limits `names`. Unknown names are skipped."""
    pairs = []
    for name in names:
        if name in settings.rate_limits:
            pairs += [(name, source) for source in settings.rate_limits[name].by]
    return pairs

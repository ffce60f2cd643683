"""Verifies the credentials that miss the shared auth cache, in one worker.

The proxy engine verifies a JWT at once, through `Credential.verify`, unless keys must be fetched first. For any other
credential, it parks the request and queues the credential. A greenlet takes it from the queue, verifies it, caches the
result and resumes the waiting requests. The engine bounds the number of pending credentials, and `Permits` keeps one
address from delaying the others.
"""

import hashlib
import itertools
import json
import time
from dataclasses import dataclass, replace
from typing import Any, Protocol

import gevent
import gevent.event

from fastcore._internal import proxy as engine
from fastcore._internal.jwt import KeySet
from fastcore._internal.proxy import Authenticator, Credential, Proxy
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region
from fastcore_services.common.jwt import jwk
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.common.jwt.issuer_http import discovering_fetcher, fetcher
from fastcore_services.common.jwt.jwks import RemoteKeys
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.budget import Permits
from fastcore_services.gateway.auth.api_key_verifier import ApiKeyVerifier
from fastcore_services.gateway.auth.basic_verifier import BasicVerifier, PasswordHasher
from fastcore_services.gateway.auth.caches import open_caches
from fastcore_services.gateway.auth.certificate_verifier import CertificateVerifier
from fastcore_services.gateway.auth.demands import Demands
from fastcore_services.gateway.auth.forward_verifier import ForwardVerifier
from fastcore_services.gateway.auth.introspection import Introspector
from fastcore_services.gateway.auth.key_set_version import KeySetVersion
from fastcore_services.gateway.auth.verification import CachingVerifier, Identity, JwtVerifier
from fastcore_services.gateway.config.auth import KINDS, Jwt, Provider, RouteAuth
from fastcore_services.gateway.config.forward_auth import service_upstream_name
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.route_claims import claims_read, providers_of_consumers
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.time_slicing import TimeSlicer

TIME_SLICE_SECONDS = 0.0005  # How long a worker verifies credentials before it yields to the event loop.
QUEUE_SECONDS = 30.0  # How long a credential waits for its turn.
# Concurrent verifications per provider and worker. An authorization server gets fewer, as its responses are cached.
PERMITS = 64
INTROSPECTION_PERMITS = 16
# Version of the format of cached auth results. It is hashed into the cache keys, so raising it invalidates old entries.
FORMAT = 7


class Verifier(Protocol):
    """Verifies the credentials of one auth provider."""

    def verify(self, credential: bytes, now: float) -> Identity:
        """Verify `credential` at Unix time `now`, and return its identity.

        Raises:
            CredentialError: The credential is invalid.
            KeysNeededError: The signing keys must be fetched first.
        """
        ...


@dataclass(slots=True)
class ProviderState:
    """The settings, verifier and keys of one version of an auth provider.

    A credential that is queued during a reload is verified with the version that was active when it arrived.
    """

    number: int
    name: str
    provider: Provider
    demands: Demands
    verifier: Verifier
    remote: RemoteKeys | None
    key_set: KeySetVersion | None
    credential: Credential
    results: CachingVerifier
    permits: Permits


class AuthService:
    """The auth providers and result caches of one worker."""

    def __init__(self, settings: Gateway, region: Region, replica: Replica, metrics: Metrics, prefix: str):
        self._metrics = metrics
        self._prefix = prefix
        self._max_pending = settings.auth.PENDING_MAX
        self._hasher = PasswordHasher()
        self.verified, self.refused = open_caches(region, settings.auth.memory)
        self._replica = replica
        self._numbers = itertools.count()
        self._providers: dict[str, ProviderState] = {}
        self._by_number: dict[int, ProviderState] = {}
        self._started = False
        self._greenlets: list[gevent.Greenlet[..., None]] = []
        self.prepare(settings)
        self.commit()
        self._wakeup = gevent.event.Event()

    def start(self, reactor: Reactor, proxy: Proxy) -> None:
        """Start verifying the credentials that `proxy` receives, and start downloading the providers' JWK Sets."""
        self.authenticator = Authenticator(
            reactor, self.verified, self.refused, self._wakeup.set, pending=self._max_pending
        )
        proxy.use_auth(self.authenticator)
        self._greenlets.append(background.spawn_critical(self._run))
        self._started = True
        for state in self._providers.values():
            if state.remote:
                state.remote.start()

    def stop(self) -> None:
        for greenlet in self._greenlets:
            greenlet.kill(block=False)
        self._hasher.stop()
        for state in self._providers.values():
            if state.remote:
                state.remote.stop()

    def prepare(self, settings: Gateway) -> None:
        """Set up the auth providers of the new `settings` during a reload. Call `commit` or `cancel` afterwards.

        Unchanged providers keep their keys and cached results.
        """
        self._previous = self._providers, self._by_number
        demands = demands_of(settings)
        self._demands = demands
        before = self._providers
        self._providers = {}
        for name, provider in settings.auth.providers.items():
            self._providers[name] = self._build_state(name, provider, demands, before.get(name))
        # Keep the previous configuration's providers too, because credentials that are queued for verification may
        # still refer to them by number.
        self._by_number = {state.number: state for state in (*before.values(), *self._providers.values())}

    def commit(self) -> None:
        """Complete a config reload: keep the new auth providers, and stop fetching keys for the replaced ones."""
        self._stop_unused_key_fetchers(self._previous[0], self._providers)

    def cancel(self) -> None:
        """Undo `prepare` after a failed config reload: discard the new auth providers and restore the old ones."""
        staged = self._providers
        (self._providers, self._by_number) = self._previous
        self._stop_unused_key_fetchers(staged, self._providers)

    def _stop_unused_key_fetchers(self, replaced: dict[str, ProviderState], kept: dict[str, ProviderState]) -> None:
        used = {id(state.remote) for state in kept.values()}
        for state in replaced.values():
            if state.remote and id(state.remote) not in used:
                state.remote.stop()

    def _build_state(self, name: str, provider: Provider, demands: Demands, old: ProviderState | None) -> ProviderState:
        """Return the state of a provider. It keeps the verifier and the keys of `old` if the settings are equal."""
        if old is not None and old.provider == provider and old.demands == demands:
            return old
        if old is not None and old.provider == provider:
            verifier = old.verifier
            remote = old.remote
            permits = old.permits
            key_set = old.key_set
        else:
            key_set = None
            if provider.jwt and provider.jwt.has_remote_keys:
                key_set = KeySetVersion(self.verified, name + provider.model_dump_json())
            verifier, remote = self._create_verifier(name, provider, key_set)
            if remote and self._started:
                remote.start()
            total = INTROSPECTION_PERMITS if provider.introspection else PERMITS
            # All Basic providers use one password hasher, so they share its permits.
            permits = self._hasher.permits if provider.basic else Permits(total)
        counter = self._metrics.counter(
            f"{self._prefix}_auth_verified", "Credentials verified successfully", provider=name
        )
        results = CachingVerifier(
            name,
            provider,
            demands,
            verifier,
            remote=remote,
            verified=self.verified,
            refused=self.refused,
            replica=self._replica,
            counter=counter,
        )
        number = next(self._numbers)
        source = credential(number, name, provider, demands)
        if jwt := provider.jwt:
            # Public-key signatures are costly to check, and a JWK Set may contain public keys.
            is_costly = bool(remote or jwt.jwks_file) or any(key.alg in jwk.PUBLIC for key in jwt.keys)
            key_set_version = key_set.value if key_set else None
            source = replace(source, verify=results.verify, is_costly=is_costly, key_set=key_set_version)
        return ProviderState(number, name, provider, demands, verifier, remote, key_set, source, results, permits)

    # --- Route table ---

    def route(self, required: RouteAuth) -> engine.RouteAuth:
        """Convert a route's auth settings to the proxy engine's representation."""
        return engine.RouteAuth(
            credentials=with_bearer_keys([self._providers[name].credential for name in required.providers]),
            required=required.required,
            grants=self._demands.required(required.scopes, required.claims),
            scope_text=" ".join(required.scopes),
        )

    # --- Control plane ---

    def status(self) -> list[dict[str, Any]]:
        """Return the name and kind of each provider, and its JWKS fetch status in this worker."""
        entries = []
        for name, state in self._providers.items():
            entry: dict[str, Any] = {"name": name, "kind": kind_of(state.provider)}
            if remote := state.remote:
                keys = remote.current.keys if remote.current else ()
                entry |= {
                    "keys": [{"kid": key.kid, "alg": key.alg} for key in keys],
                    "fetches": remote.fetches,
                    "failures": remote.failures,
                    "error": remote.error,
                    "age_seconds": None if remote.fetched is None else round(time.monotonic() - remote.fetched, 1),
                }
            entries.append(entry)
        return entries

    # --- Verification ---

    def _run(self) -> None:
        """Verify queued credentials whenever the proxy engine signals that there are some. This never returns."""
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        while True:
            self._wakeup.wait()
            self._wakeup.clear()
            maybe_yield.begin()
            while (queued := self.authenticator.take()) is not None:
                self._dispatch(*queued)
                maybe_yield()

    def _dispatch(self, provider_number: int, key: bytes, client: int) -> None:
        """Start verifying the credential with the cache key `key`, in its own greenlet if that may have to wait."""
        # Only the auth providers of the current and the previous configuration are kept. If this credential stayed in
        # the queue through two reloads, its provider may no longer exist, so reject it.
        state = self._by_number.get(provider_number)
        if state is None:
            self.authenticator.complete(key, engine.pack_auth_result("unavailable"))
            return
        if isinstance(state.verifier, ApiKeyVerifier | CertificateVerifier | ForwardVerifier):
            self._resolve(state, key, client)  # These never wait.
        else:
            gevent.spawn_raw(self._resolve, state, key, client)

    def _resolve(self, state: ProviderState, key: bytes, client: int) -> None:
        """Verify a pending credential, and resume the requests that wait for it."""
        if state.remote:  # The engine queues a JWT only if its key is missing.
            state.remote.fetch()
        auth_result = self._verify_in_turn(state, key, client)
        self.authenticator.complete(key, auth_result or engine.pack_auth_result("busy"))

    def _verify_in_turn(self, state: ProviderState, key: bytes, client: int) -> bytes | None:
        """Wait for a permit and verify the credential. Return None without a permit, or if no request waits."""
        if not state.permits.acquire(client, QUEUE_SECONDS):
            return None
        try:
            presented = self.authenticator.credential(key)
            if presented is None:
                return None
            # The cache key includes the version of the signing keys, which may have changed during the wait.
            if state.key_set:
                key = state.key_set.rekey(key, state.credential.fingerprint)
            return state.results.verify(key, presented, may_fetch=False)
        finally:
            state.permits.release(client)

    def _create_verifier(
        self, name: str, provider: Provider, key_set: KeySetVersion | None
    ) -> tuple[Verifier, RemoteKeys | None]:
        """Return the verifier for the provider's kind, and the remote JWK Set that it uses, if any."""
        if provider.introspection is not None:
            return Introspector(provider.introspection), None
        if provider.certificates is not None:
            return CertificateVerifier(provider.certificates), None
        if provider.basic is not None:
            return BasicVerifier(provider.basic, self._hasher), None
        if provider.forward_auth is not None:
            return ForwardVerifier(provider), None
        if provider.jwt is None:
            assert provider.api_keys is not None
            if not provider.has_consumers:
                return ApiKeyVerifier(provider.api_keys), None
            return ApiKeyVerifier(provider.api_keys, self._replica.find_key), None
        if key_set is None:
            return JwtVerifier(provider.jwt, KeySet(static_keys(provider.jwt))), None
        remote = _remote_keys(name, provider.jwt, key_set)
        return JwtVerifier(provider.jwt, remote), remote


def _remote_keys(name: str, jwt: Jwt, key_set: KeySetVersion) -> RemoteKeys:
    """Return a provider's JWK Set, which is fetched from `jwks_url` or else found by OpenID Connect discovery."""
    if jwt.jwks_url is not None:
        fetch = fetcher(jwt.jwks_url, jwt.jwks_timeout / 1000, jwt.jwks_ca_file)
    else:
        fetch = discovering_fetcher(jwt.issuer[0], jwt.jwks_timeout / 1000, jwt.jwks_ca_file, jwt.allow_http)
    return RemoteKeys(
        name,
        fetch,
        lambda data: jwk.parse_set(data, jwt.algorithms),
        refresh=jwt.jwks_refresh / 1000,
        interval=jwt.jwks_interval / 1000,
        static=static_keys(jwt),
        on_fetch=key_set.update,
    )


def kind_of(provider: Provider) -> str:
    """Return the provider's type, such as jwt or basic."""
    return next(kind for kind in KINDS if getattr(provider, kind) is not None)


def demands_of(settings: Gateway) -> Demands:
    """Collect the scopes, claim rules and claims that the routes use. Their order does not depend on the routes'."""
    scopes: set[str] = set()
    rules = {}
    claims: set[str] = set()
    caches_per_user = False
    for route in settings.routes:
        if not route.auth:
            continue
        scopes.update(route.auth.scopes)
        for rule in route.auth.claims.items():
            rules[repr(rule)] = rule
        claims.update(claims_read(settings, route))
        if route.cache and route.cache.per_user:
            caches_per_user = True
    # Each scope and each rule has one bit. The bits of the rules follow those of the scopes.
    scope_bits = {scope: bit for bit, scope in enumerate(sorted(scopes))}
    rule_bits = {key: (bit, *rules[key]) for bit, key in enumerate(sorted(rules), len(scopes))}
    plans = tuple(sorted(settings.plans))
    of_consumers = tuple(sorted(providers_of_consumers(settings)))
    return Demands(scope_bits, rule_bits, tuple(sorted(claims)), plans, caches_per_user, of_consumers)


def with_bearer_keys(sources: list[Credential]) -> tuple[Credential, ...]:
    """Return a route's credentials, with the Authorization header as a further source of each kind of API key.

    Keys are tried before tokens, so that a valid key is never sent to an introspection endpoint.
    """
    ordered: list[Credential] = []
    for source in sources:
        # A "bearer_key" is an API key in the Authorization header. It is not appended, but inserted below.
        if source.source != "bearer_key":
            ordered.append(source)
        if source.source in ("header", "query", "bearer_key"):
            token_positions = (position for position, each in enumerate(ordered) if each.source == "bearer")
            before_first_token = next(token_positions, len(ordered))
            ordered.insert(before_first_token, replace(source, source="bearer_key", name=""))
    return tuple(ordered)


def credential(number: int, name: str, provider: Provider, demands: Demands) -> Credential:
    """Return a Credential that tells the proxy engine where requests carry this provider's token, key or certificate.

    It includes a hash of every setting that affects verification, so changing one invalidates the cached auth results.

    `number` identifies the provider to the proxy engine.
    """
    inputs = {
        "format": FORMAT,
        "name": name,
        # `forward` is left out, because the Credential has it as a field of its own.
        "settings": provider.model_dump(mode="json", exclude={"forward"}),
        "keys": [key.thumbprint for key in static_keys(provider.jwt)] if provider.jwt else [],
        "demands": demands.digest,
        "users": provider.basic._hashes if provider.basic else {},
    }
    encoded = json.dumps(inputs, sort_keys=True).encode()
    fingerprint = hashlib.sha256(encoded).digest()[:16]
    return replace(_locate_credential(number, fingerprint, name, provider), authority=name)


def _locate_credential(number: int, fingerprint: bytes, name: str, provider: Provider) -> Credential:
    """Return where a request carries the credential of `provider`."""
    if provider.certificates is not None:
        return Credential(number, fingerprint, "certificate")
    if provider.basic is not None:
        return Credential(number, fingerprint, "basic", provider.basic.realm, forward=provider.forward)
    if service := provider.forward_auth:
        return Credential(
            number,
            fingerprint,
            "request",
            # The client's Authorization header is kept, unless the auth service supplies a replacement.
            forward="Authorization" not in service.response_headers,
            service=service,
            upstream=service_upstream_name(name),
            headers=ForwardVerifier(provider).headers,
        )
    if tokens := provider.jwt or provider.introspection:
        cookie = tokens.cookie or ""
        query = tokens.query or ""
        return Credential(number, fingerprint, "bearer", forward=provider.forward, cookie=cookie, query=query)
    assert provider.api_keys is not None
    if provider.api_keys.query:
        return Credential(number, fingerprint, "query", provider.api_keys.query, forward=provider.forward)
    source = "bearer_key" if provider.api_keys.header.lower() == "authorization" else "header"
    return Credential(number, fingerprint, source, provider.api_keys.header, forward=provider.forward)

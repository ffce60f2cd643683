"""Control plane endpoints that list auth providers and revoke credentials."""

import time
from datetime import UTC, datetime
from typing import Annotated, Any, Protocol

import falcon
import msgspec
from msgspec import UNSET, UnsetType

from fastcore_client._shared.units import parse_duration
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import decode_body, one_of
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.auth.revocation import revocation_of
from fastcore_services.gateway.control.store_access import NOT_APPLIED, UNAVAILABLE, StoreService, changing
from fastcore_services.gateway.store import revocations

VALUE_LENGTH_MAX = 16_384  # Maximum length of a token, token ID or subject.

KINDS = ("token", "jti", "sub")
Value = Annotated[str, msgspec.Meta(min_length=1, max_length=VALUE_LENGTH_MAX)]


class Revocation(msgspec.Struct, forbid_unknown_fields=True):
    """Revokes a `token` or API key, the token with the ID `jti`, or all credentials issued to the subject `sub` so far.

    `provider` restricts `jti` or `sub`. `for` is a duration, such as 12h; the default is a token's own expiry.
    """

    token: Value | UnsetType = UNSET
    jti: Value | UnsetType = UNSET
    sub: Value | UnsetType = UNSET
    provider: str | UnsetType = UNSET
    duration: str | UnsetType = msgspec.field(default=UNSET, name="for")


class Revoker(StoreService, Protocol):
    """The gateway methods that the admin API calls to list auth providers and revoke credentials."""

    def auth_providers(self) -> list[dict[str, Any]]:
        """Return the name and kind of each provider, and its JWKS fetch status in this worker."""
        ...


class AuthViews:
    """Handlers for /auth and /tokens/revoke."""

    def __init__(self, service: Revoker):
        self._service = service
        self.endpoints = (
            Endpoint("/auth", "List the auth providers and their keys.", self.providers, schema={"type": "array"}),
            Endpoint(
                "/tokens/revoke",
                "Revoke a credential. This gateway then rejects it at once, and the others within a second.",
                self.revoke,
                responses={
                    200: "revoked; `until` is the expiry of the revocation",
                    202: NOT_APPLIED,
                },
                errors=UNAVAILABLE,
                method="POST",
                body=Annotated[Revocation, one_of(*KINDS)],
            ),
        )

    def providers(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._service.auth_providers()

    def revoke(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Revoke the credential that the body selects."""
        document = msgspec.to_builtins(decode_body(req, Revocation))
        kinds = [kind for kind in KINDS if kind in document]
        if len(kinds) != 1:
            raise falcon.HTTPBadRequest(
                description="the body must have exactly one of token, jti, sub, and optionally `provider` and `for`"
            )
        [kind] = kinds
        selector = {key: document[key] for key in (kind, "provider") if key in document}
        # Leave the token out of the audit log, because it is a secret.
        audited = {key: value for key, value in selector.items() if key != "token"}
        details(req).update(revoked=kind, **audited)
        providers = self._service.settings.auth.providers
        if not providers:
            raise falcon.HTTPConflict(description="cannot revoke the credential: no auth provider is configured")
        try:
            seconds = parse_duration(document["for"]) / 1000 if "for" in document else None
            revocation = revocation_of(providers, time.time(), seconds, **selector)
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        except KeyError:
            raise falcon.HTTPBadRequest(
                description="unknown auth provider: `provider` must be one of the names that GET /auth lists"
            ) from None
        until = datetime.fromtimestamp(revocation.expires, UTC).isoformat(timespec="seconds")
        with changing(self._service.fleet, resp) as session:
            revocations.add(session, [revocation])
            resp.media = {"revoked": kind, "until": until}

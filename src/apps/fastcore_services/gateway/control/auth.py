"""Control plane endpoints that list auth providers and revoke credentials."""

from datetime import UTC, datetime
from typing import Annotated, Any, Protocol

import falcon
import msgspec
from msgspec import UNSET, UnsetType

from fastcore_client._shared.units import parse_duration
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import decode_body, one_of
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.auth.revocation_file import NotSavedError
from fastcore_services.gateway.auth.revocations import TableBusyError, TableFullError
from fastcore_services.gateway.control.sharing import NOT_SHARED, Sharer, share_and_report

VALUE_LENGTH_MAX = 16_384  # Maximum length of a token, token ID or subject.

REVOCATION_NOT_SHARED = f"{NOT_SHARED} (a restart before then loses it, unless `auth.revocations` is set)"
NOT_SAVED = "enforced, but not saved, so a restart can undo it; `auth.revocations` must name a writable file"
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


class Revoker(Sharer, Protocol):
    """The gateway methods that the admin API calls to list auth providers and revoke credentials."""

    def auth_providers(self) -> list[dict[str, Any]]:
        """Return the name and kind of each provider, and its JWKS fetch status in this worker."""
        ...

    def revoke(self, selector: dict[str, str], seconds: float | None) -> float | None:
        """Revoke a credential. Return the revocation's expiry in Unix time, or None if auth is not configured.

        Args:
            selector: What to revoke: {"token": the token}, {"jti": a token ID} or {"sub": a subject}. It may also name
                an auth provider under the key "provider".
            seconds: Duration of the revocation, or None for the default.

        Raises:
            KeyError: The provider does not exist.
            TableFullError, TableBusyError: Nothing was revoked.
            NotSavedError: The revocation is enforced, but is not on disk.
        """
        ...


class AuthViews:
    """Handlers for /auth and /tokens/revoke."""

    def __init__(self, service: Revoker):
        self._service = service
        self.endpoints = (
            Endpoint("/auth", "List the auth providers and their keys.", self.providers, schema={"type": "array"}),
            Endpoint(
                "/tokens/revoke",
                "Revoke a credential. All workers reject it by the time the response is sent.",
                self.revoke,
                responses={
                    200: "revoked; `until` is the expiry of the revocation",
                    202: "enforced on this gateway, but not saved or not shared yet; `detail` has the reason",
                },
                method="POST",
                body=Annotated[Revocation, one_of(*KINDS)],
            ),
        )

    def providers(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._service.auth_providers()

    def revoke(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Revoke the credential that the body selects. Respond with 202 if that is not yet saved or shared."""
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
        save_error = ""
        try:
            seconds = parse_duration(document["for"]) / 1000 if "for" in document else None
            until = self._service.revoke(selector, seconds)
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        except KeyError:
            raise falcon.HTTPBadRequest(
                description="unknown auth provider: `provider` must be one of the names that GET /auth lists"
            ) from None
        except TableFullError:
            raise falcon.HTTPError(
                507,
                description="the credential was not revoked: the revocation table is full until some entries expire",
            ) from None
        except TableBusyError:
            raise falcon.HTTPServiceUnavailable(
                description="the credential was not revoked: a worker is stalled while holding the revocation table's "
                "lock; try again"
            ) from None
        except NotSavedError as error:
            save_error, until = error.args  # The revocation is enforced, although it is not on disk.
        if until is None:
            raise falcon.HTTPConflict(description="cannot revoke the credential: no auth provider is configured")
        resp.media = {"revoked": kind, "until": datetime.fromtimestamp(until, UTC).isoformat(timespec="seconds")}
        share_and_report(self._service, "revocations", req, resp, REVOCATION_NOT_SHARED)
        if save_error:
            resp.status = falcon.HTTP_202
            resp.media["detail"] = f"{NOT_SAVED}: {save_error}"

"""OAuth 2.0 token introspection (RFC 7662)."""

import base64
from urllib.parse import quote_plus, urlencode

from fastcore._internal.jwt import CredentialError, check_kind, get_claim, json_object, numeric_date
from fastcore_services.common.jwt.issuer_http import PostForm, form_poster
from fastcore_services.gateway.auth.verification import Identity, check_token_claims, check_token_parties
from fastcore_services.gateway.config.auth import Introspection


class Introspector:
    """Verifies opaque tokens by sending them to an OAuth introspection endpoint (RFC 7662)."""

    def __init__(self, settings: Introspection, post: PostForm | None = None):
        self._settings = settings
        self._post = post or form_poster(
            settings.url,
            settings.timeout / 1000,
            _basic_auth(settings.client_id, settings.client_secret.get_secret_value()),
            settings.ca_file,
        )

    def verify(self, credential: bytes, now: float) -> Identity:
        """Validate a token with the authorization server, blocking only the calling greenlet.

        Raises:
            CredentialError: The token is invalid, or the request failed (reason "unavailable").
        """
        try:
            response = self._post(urlencode({"token": credential, "token_type_hint": "access_token"}).encode())
            document = json_object(response)
        except Exception as error:  # Any socket, TLS, HTTP or JSON error means that the token could not be checked.
            raise CredentialError("unavailable", str(error)) from None
        return self._validate_response(document, now)

    def _validate_response(self, document: dict[str, object], now: float) -> Identity:
        """Return the identity in an introspection response (RFC 7662). Raises CredentialError if it is unacceptable."""
        settings = self._settings
        if document.get("active") is not True:
            raise CredentialError("inactive")
        check_token_parties(document, settings.issuer, settings.audience)
        expires = numeric_date(document, "exp")
        not_before = numeric_date(document, "nbf")
        if expires is not None and expires <= now:
            raise CredentialError("expired")
        if not_before is not None and not_before > now:
            raise CredentialError("early")
        check_token_claims(document, settings.required_claims, settings.allow_bound_tokens)
        # RFC 7662 also reports refresh tokens as active, so refuse anything but an access token.
        check_kind(None, document, settings.required_claims)  # A response has no `typ` header.
        subject = get_claim(document, settings.subject)
        jti = document.get("jti")
        if not isinstance(subject, str) or not subject or not isinstance(jti, str | None):
            raise CredentialError("claim", settings.subject)
        cached_until = now + settings.cache_ttl / 1000
        if expires is not None:
            cached_until = min(expires, cached_until)
        return Identity(subject, document.get("scope"), document, cached_until, jti, numeric_date(document, "iat"))


def _basic_auth(client: str, secret: str) -> str:
    """Return an HTTP Basic header value, with the ID and secret form-encoded (RFC 6749, section 2.3.1)."""
    credentials = f"{quote_plus(client)}:{quote_plus(secret)}"
    return "Basic " + base64.b64encode(credentials.encode()).decode()

"""Valid names for identity headers and for the query parameters that authentication uses."""

import re
from typing import Annotated

from pydantic import AfterValidator

from fastcore.hooks import fold_header_name
from fastcore_services.common.config.base import FieldToken

_PARAMETER = re.compile(r"[A-Za-z0-9_.~-]{1,64}")
# Headers that affect the framing, routing or interpretation of a message. They must not carry claims.
_RESERVED = re.compile(
    r"(?i)host|authorization|cookie|connection|keep-alive|te|trailer|upgrade|expect|via|forwarded|x-forwarded-.*|x-real-ip|"
    r"max-forwards|cdn-loop|content-.*|transfer-encoding|proxy-.*|x-request-id|traceparent|user-agent|referer|date|server"
)
# The X-Forwarded-* headers that conventionally describe the user instead of the connection.
_FORWARDED_IDENTITY = re.compile(r"x-forwarded-(user|email|groups|preferred-username|access-token)")


def _claim_header(value: str) -> str:
    folded = fold_header_name(value)
    if _RESERVED.fullmatch(folded) and not _FORWARDED_IDENTITY.fullmatch(folded):
        raise ValueError(f"{value!r} is a reserved header, so it cannot carry a claim; choose a name like X-User")
    return value


def _parameter(value: str) -> str:
    if not _PARAMETER.fullmatch(value):
        raise ValueError(f"parameter name {value!r} must be 1 to 64 letters, digits, '_', '.', '~' or '-'")
    return value


def _claim_header_or_authorization(value: str) -> str:
    return "Authorization" if value.lower() == "authorization" else _claim_header(value)


ClaimHeaderOrAuthorization = Annotated[FieldToken, AfterValidator(_claim_header_or_authorization)]
ClaimHeader = Annotated[FieldToken, AfterValidator(_claim_header)]
Parameter = Annotated[str, AfterValidator(_parameter)]

"""Settings for the pages that replace error responses."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from fastcore_services.gateway.config.health import Status


def _error_status(value: str) -> str:
    if value < "400":
        raise ValueError(f"status {value} is not an error: it must be from 400 to 599, 4xx or 5xx")
    return value


def _page(value: str) -> str:
    if not re.fullmatch(r"/(?!/)[^\x00-\x20\x7f#{}]{0,1023}", value):
        raise ValueError(
            f"invalid error page {value!r}: must be the path of a route, such as /50x.html; "
            "to send the client to another site, give that route a `redirect`"
        )
    return value


ErrorStatus = Annotated[Status, AfterValidator(_error_status)]
ErrorPages = Annotated[dict[ErrorStatus, Annotated[str, AfterValidator(_page)]], Field(max_length=64)]

"""Settings for rewriting the Location and Refresh headers of upstream responses."""

import re
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field

from fastcore_services.common.config.base import Section
from fastcore_services.gateway.config.switch import OrFalse


def _url_prefix(value: str) -> str:
    if not re.match(r"/(?!/)|[a-z][a-z0-9+.-]*://[^/]", value) or re.search(r"[^!-~]|[?#{}\\]", value):
        raise ValueError(
            f"{value!r} must be a percent-encoded path such as /app/ or URL such as http://app:8000/, without a query "
            "or placeholders"
        )
    return value


UrlPrefix = Annotated[str, Field(max_length=512), AfterValidator(_url_prefix)]


class LocationRule(Section):
    from_: UrlPrefix = Field(alias="from")
    """The URL or path with which the upstream's value starts. It matches whole segments only."""
    to: UrlPrefix
    """The replacement. A path is completed with the scheme and host that the client used."""


def _expand(value: Any) -> Any:
    if value is True:
        return []
    return [value] if isinstance(value, dict) else value


LocationRules = Annotated[
    Annotated[tuple[LocationRule, ...], Field(max_length=64)] | Literal[False], OrFalse, BeforeValidator(_expand)
]

"""Settings for compressing responses."""

from collections.abc import Iterator
from typing import Annotated, ClassVar, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Finding, Listed, Section, TrueAsDefaults
from fastcore_services.common.config.units import Size, Whole
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.switch import OrFalse

# Media types that compress well and are not already compressed.
TYPES = (
    "text/",
    "application/json",
    "application/problem+json",
    "application/javascript",
    "application/xml",
    "application/rss+xml",
    "application/atom+xml",
    "application/xhtml+xml",
    "application/manifest+json",
    "application/wasm",
    "image/svg+xml",
    "font/ttf",
    "font/otf",
)


def _media_type(value: str) -> str:
    major, slash, minor = value.partition("/")
    has_invalid_character = any(character in value for character in " ;,*\t") or "/" in minor
    if not major or not slash or has_invalid_character:
        raise ValueError(f"invalid media type {value!r}: use a type such as text/html, or text/ for all subtypes")
    return value.lower()


MediaType = Annotated[str, AfterValidator(_media_type)]


class Compress(Section):
    types: Annotated[tuple[MediaType, ...], Listed, Field(min_length=1, max_length=200)] = TYPES
    """Media types of the responses to compress. `text/` matches all text subtypes."""
    min_bytes: Size = 1024
    """Responses with a smaller Content-Length are not compressed."""
    gzip: Annotated[int, Field(ge=0, le=9), Whole] = 5
    """gzip level, from 1 (fastest) to 9 (smallest). 0 disables gzip."""
    br: Annotated[int, Field(ge=-1, le=11), Whole] = 4
    """Brotli quality, from 0 (fastest) to 11 (smallest, but too slow for dynamic responses). -1 disables Brotli."""

    REMOVED_KEYS: ClassVar[dict[str, str]] = {"decompress_requests": "let the upstream decompress request bodies"}


CompressOrSwitch = Annotated[Compress | Literal[False], OrFalse, TrueAsDefaults]


def check_compress(at: Path, compress: CompressOrSwitch | None) -> Iterator[Finding]:
    """Yield an error if `compress` is enabled although gzip and Brotli are both turned off."""
    if compress and not compress.gzip and compress.br < 0:
        yield at, "gzip and br are both disabled; use `compress: false` instead"

"""Settings for HTTP/2 client connections (RFC 9113)."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import BoolAsEnabled, Finding, Section
from fastcore_services.common.config.units import Size, Whole

WINDOW_MAX = (1 << 31) - 1  # The largest HTTP/2 flow control window (RFC 9113, section 6.9.1).


class Http2(Section):
    enabled: bool = True
    """Accept HTTP/2, through ALPN over TLS and with prior knowledge over cleartext. `http2: false` is short for `http2:
    {enabled: false}`.
    """
    streams: Annotated[int, Field(ge=1, le=10_000), Whole] = 128
    """Maximum concurrent streams per connection. Further streams are refused, and the client may retry them."""
    stream_window: Annotated[Size, Field(ge=65_535, le=WINDOW_MAX)] = 256 * 1024
    """Flow-control window per stream: the request body bytes that may be buffered until the upstream reads them.
    It starts at 64KB, and grows to this size during a longer body unless memory is short.
    """
    connection_window: Annotated[Size, Field(ge=65_535, le=WINDOW_MAX)] = 1 << 20
    """Flow-control window shared by all streams of a connection."""
    control_burst: Annotated[int, Field(ge=10, le=1_000_000), Whole] = 1000
    """Maximum burst of control frames (RST_STREAM, PING, SETTINGS, PRIORITY, empty DATA). A client that exceeds it is
    disconnected with ENHANCE_YOUR_CALM.
    """
    control_rate: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 100
    """Sustained number of control frames that a client may send per second."""

    def protocols(self) -> tuple[str, ...]:
        """Return the ALPN protocols in order of preference."""
        return ("h2", "http/1.1", "http/1.0") if self.enabled else ("http/1.1", "http/1.0")


Http2OrSwitch = Annotated[Http2, BoolAsEnabled]


def check_http2(settings: Http2) -> Iterator[Finding]:
    """Yield an error if the HTTP/2 `connection_window` is smaller than `stream_window`."""
    if settings.connection_window < settings.stream_window:
        yield ("http2", "connection_window"), "connection_window must not be smaller than stream_window"

"""Settings for pushing metrics to statsd."""

from typing import Annotated

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Section
from fastcore_services.common.config.units import Address, SocketAddress, Timeout


def _port(value: Address) -> Address:
    if value.path or not value.host:
        raise ValueError("the statsd address must be a UDP host:port")
    return value


class Statsd(Section):
    renamed_keys = {"every": "interval"}

    address: Annotated[SocketAddress, AfterValidator(_port)]
    """UDP address of statsd, such as `127.0.0.1:8125`. `statsd: ADDRESS` is short for `statsd: {address: ADDRESS}`."""
    prefix: Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]*$", max_length=100)] = "fastcore"
    """Prefix for all metric names."""
    interval: Timeout = 10_000
    """How often metrics are sent. Use at least the flush interval of the statsd server."""

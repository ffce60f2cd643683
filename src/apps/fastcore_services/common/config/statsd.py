"""Settings for sending metrics to statsd."""

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from fastcore_client._shared.units import Address
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.units import SocketAddress, Timeout

TAGS_BYTES_MAX = 200  # With this limit, the longest line still fits in one datagram.

TagName = Annotated[str, Field(pattern=r"^[A-Za-z][A-Za-z0-9_./-]*$")]
TagValue = Annotated[str, Field(pattern=r"^[A-Za-z0-9_./-]+$", max_length=64)]


def _port(value: Address) -> Address:
    if value.path or not value.host or not value.port:
        raise ValueError("the statsd address must be a UDP host:port")
    return value


class Statsd(Section):
    address: Annotated[SocketAddress, AfterValidator(_port)]
    """UDP address of statsd, such as `127.0.0.1:8125`. `statsd: ADDRESS` is short for `statsd: {address: ADDRESS}`."""
    prefix: Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]*$", max_length=100)] = "fastcore"
    """The start of every metric name. The name of the service follows it."""
    interval: Timeout = 10_000
    """How often metrics are sent. Use the flush interval of the statsd server."""
    format: Literal["statsd", "dogstatsd"] = "statsd"
    """`statsd` appends labels to the metric name, and `dogstatsd` sends them as tags."""
    tags: dict[TagName, TagValue] = Field(default_factory=dict)
    """Tags to add to every metric, such as `{env: production}`. Requires `format: dogstatsd`."""

    @model_validator(mode="after")
    def _check_tags(self) -> Self:
        if self.tags and self.format != "dogstatsd":
            raise ValueError("tags require format: dogstatsd")
        size = sum(len(f"{name}:{value},") for name, value in self.tags.items())
        if size > TAGS_BYTES_MAX:
            raise ValueError(f"the tags have {size} characters, but must have at most {TAGS_BYTES_MAX}")
        return self

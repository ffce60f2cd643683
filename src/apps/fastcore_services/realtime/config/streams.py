"""The settings of streams."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr

from fastcore_client._shared.broker_address import read_addresses
from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Duration, Size

PARTITIONS = 8
"""The number of equal parts into which Redis's memory for streams is divided. A stream lies in one of them."""


def _check_brokers(urls: SecretStr) -> SecretStr:
    if not urls.get_secret_value():
        raise ValueError("the task queue's URL must not be empty")
    read_addresses(urls.get_secret_value())
    return urls


BrokerUrls = Annotated[SecretStr, AfterValidator(_check_brokers)]


class Streams(Section):
    keep: Annotated[Duration, Field(ge=1000, le=30 * 24 * 3_600_000)] = 3_600_000
    """How long a stream can be read after its end, or after its writer has gone."""
    max_bytes: Annotated[Size, Field(ge=1024, le=32 << 20)] = 4 << 20
    """Maximum size of one stream. An event takes its text and 8 bytes. Further events are dropped, and readers get a
    `gone` event."""


def check_streams(streams: Streams, memory: int) -> Iterator[Finding]:
    """Yield a problem unless `memory`, the limit of all streams together, has room for several of the largest."""
    if streams.max_bytes * 2 * PARTITIONS > memory:
        yield ("streams", "max_bytes"), f"memory.streams must be at least {2 * PARTITIONS} times this size"

"""With Redis, the rate limits of a plan count a consumer's requests on all gateways together."""

import contextlib
from pathlib import Path

import pytest

from tests.gateway.support.store_fleet import StoreFleet, create_consumer, status_with
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

SETTINGS = """
redis: {url: "%s", timeout: 10s}
auth: {providers: {keys: {api_keys: {consumers: true}}}}
rate_limits:
  together: {rate: 10, period: 1h, by: [user]}
  apart: {rate: 10, period: 1h, by: [user], shared: false}
plans:
  default: {rate_limits: [together]}
  local: {rate_limits: [apart]}
routes: [{path: /, respond: ok, auth: keys}]
"""


def test_limit_of_a_plan_is_shared_unless_it_opts_out(tmp_path: Path) -> None:
    with (
        contextlib.closing(RedisServer(tmp_path)) as redis,
        StoreFleet(tmp_path, str(tmp_path / "gateway.db")) as fleet,
    ):
        gateways = fleet.start_three(SETTINGS % redis.url)
        keys = {plan: create_consumer(gateways[0], plan, plan) for plan in ("default", "local")}
        # Changes arrive in order, so a gateway that knows the last consumer knows the others.
        last_key = create_consumer(gateways[0], "last", "local")
        for gateway in gateways:
            eventually(lambda each=gateway: status_with(each, last_key) == 200, "the consumers")
            eventually(lambda each=gateway: not each.get("/limits")[1]["redis"]["unreachable"], "Redis is connected")

        statuses = {plan: [status_with(each, key) for each in gateways * 12] for plan, key in keys.items()}
        assert statuses["default"] == [200] * 10 + [429] * 26
        assert statuses["local"] == [200] * 30 + [429] * 6

"""Gateways with 100,000 consumers. Run it with -s to see the times."""

import time

import pytest

from tests.gateway.support.store_fleet import call, status_with
from tests.support.http1 import get
from tests.support.waiting import eventually

SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
plans: {paid: {quota: 2/month}}
routes: [{path: /, auth: keys, respond: ok}, {path: /free, auth: keys, cost: 0, respond: ok}]
"""
BATCHES = [range(start, start + 1000) for start in range(0, 100_000, 1000)]


def use_all_keys(gateway, path="/"):
    statuses = set()
    for batch in BATCHES:
        with gateway.connect() as client:
            client.send(b"".join(get(path, f"X-API-Key: key-{number:08}") for number in batch))
            statuses |= {client.read_response().status for _ in batch}
    return statuses


@pytest.mark.full
@pytest.mark.timeout(600)
def test_changes_and_usage_reach_all_gateways(fleet):
    gateways = [fleet.start(SETTINGS) for _ in range(2)]
    one, two = gateways
    for batch in BATCHES:
        consumers = [{"name": f"c{number}", "plan": "paid", "keys": [{"key": f"key-{number:08}"}]} for number in batch]
        assert call(one, "PUT", "/consumers", consumers)[0] == 200
    eventually(lambda: status_with(two, "key-00099999", "/free") == 200, "the second gateway to have all consumers")
    assert use_all_keys(one) == use_all_keys(two) == {200}
    assert call(two, "GET", "/usage?consumer=c99999")[1][0]["units"] == 2

    began = time.monotonic()
    gateways.append(fleet.start(SETTINGS))
    times = {"start": [time.monotonic() - began], "new key": [], "revocation": []}
    assert use_all_keys(gateways[2]) == {429}

    def seconds_until(key, status):
        began = time.monotonic()
        eventually(lambda: {status_with(each, key, "/free") for each in gateways} == {status}, f"status {status}")
        return time.monotonic() - began

    for number, writer in enumerate(gateways * 3):
        key = call(writer, "POST", f"/consumers/c{number}/keys", {})[1]
        times["new key"].append(seconds_until(key["key"], 200))
        call(writer, "DELETE", f"/consumers/c{number}/keys/{key['id']}")
        times["revocation"].append(seconds_until(key["key"], 401))
    # A change also invalidates the few results that share a slot in the cache's table of tags.
    before = two.metrics()["auth_parked_total"]
    use_all_keys(two, "/free")
    assert two.metrics()["auth_parked_total"] - before < 300
    print({kind: f"at most {max(each):.2f} s" for kind, each in times.items()})

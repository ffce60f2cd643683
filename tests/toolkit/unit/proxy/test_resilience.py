"""Tests upstream health state shared by proxies on one region, and the validation of health settings."""

import dataclasses
import os

import pytest

from fastcore._internal.proxy import HEALTH_SECTION, Endpoint, Proxy
from fastcore._internal.proxy.resilience import Breaker, Health, Outlier
from fastcore.reactor import Reactor
from fastcore.shm import Region, RegionError

TARGETS = [Endpoint(("127.0.0.1", 1)), Endpoint(("::1", 2)), Endpoint("/run/a.sock")]
HEALTH = Health(healthy=2, unhealthy=2, outlier=Outlier(), breaker=Breaker())


def upstream(region: Region | None, health: Health | None = HEALTH, name: str = "u"):
    proxy = Proxy(Reactor())
    if region is not None:
        proxy.use_region(region)
    created = proxy.upstream(name, health=health)
    created.set_endpoints(TARGETS)
    return created


def checks(tracked) -> list[str]:
    return [view["check"] for view in tracked.endpoints()]


def test_health_check_results_are_shared_through_shared_memory() -> None:
    with_region = Region(1 << 22)
    one = upstream(with_region)
    other = upstream(with_region)
    other_name = upstream(with_region, name="v")
    unshared = upstream(None)
    assert checks(one) == ["unknown"] * 3
    assert one.record_check("[::1]:2", False) == "unhealthy"
    assert one.record_check("unix:/run/a.sock", True) == "healthy"
    assert checks(one) == checks(other) == ["unknown", "unhealthy", "healthy"]
    assert checks(other_name) == checks(unshared) == ["unknown"] * 3
    assert other.record_check("[::1]:2", True) == "unhealthy"
    assert one.record_check("[::1]:2", True) == "healthy", "passes from both proxies must add up"
    assert one.record_check("127.0.0.1:7", True) is None
    other.set_endpoints(TARGETS[1:])
    assert checks(other) == ["healthy", "healthy"]
    other.set_endpoints(TARGETS)
    assert checks(other) == checks(one)
    other.touch()


def test_health_check_lease_of_dead_process_can_be_acquired_immediately() -> None:
    region = Region(1 << 22)
    child = os.fork()
    if child == 0:
        os._exit(0 if upstream(region).acquire_check_lease() else 1)
    assert os.waitpid(child, 0)[1] == 0
    tracked = upstream(region)
    assert tracked.health()["checker_pid"] == child
    assert tracked.acquire_check_lease()
    assert tracked.health()["checker_pid"] == os.getpid()
    tracked.release_check_lease()
    assert tracked.health()["checker_pid"] == 0


def test_upstream_status_omits_health_check_and_circuit_breaker_fields_when_they_are_disabled() -> None:
    bare = upstream(None, None)
    assert bare.health() == {"opened": 0, "stopped": 0, "denied": 0}
    assert "check" not in bare.endpoints()[0]
    assert upstream(None).endpoints()[0]["ejected_for"] == 0.0


def test_shared_memory_for_health_state_is_rejected_if_its_size_is_wrong() -> None:
    region = Region(1 << 22)
    region.section(HEALTH_SECTION, 4096)
    with pytest.raises(RegionError, match=HEALTH_SECTION):
        upstream(region)


@pytest.mark.parametrize(
    "changes",
    [
        {"healthy": -1},
        {"unhealthy": 1001},
        {"slow_start": -1},
        {"failures": (99,)},
        {"breaker": Breaker(volume=0)},
        {"breaker": Breaker(percent=1, window=0.05)},
        {"breaker": Breaker(failures=1024)},
        {"outlier": Outlier(failures=1001)},
        {"outlier": Outlier(ejection=1e9)},
    ],
)
def test_out_of_range_health_settings_are_rejected(changes: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"must be (between|at least)"):
        upstream(None, dataclasses.replace(HEALTH, **changes))

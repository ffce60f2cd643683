from contextlib import suppress

from fastcore._internal.proxy.limits import Limit, Limits
from fastcore.shm import Region
from tests.support.leaks.registry import operation

REGION = Region(8 << 20)
SPECS = [Limit("a", rate=10, by=("ip", "header:k")), Limit("b", max_concurrent=5)]
LIMITS = Limits(REGION, SPECS, capacity=1024)


@operation("construct valid and invalid limits")
def construct() -> None:
    Limits(REGION, SPECS, capacity=1024)
    with suppress(ValueError):
        Limits(REGION, [Limit("a", rate=1, by=("port",))])


@operation("reset, inspect and reclaim")
def reset_and_inspect() -> None:
    LIMITS.reset("a", {"ip": "192.0.2.1", "header:k": "x"})
    with suppress(ValueError):
        LIMITS.reset("a", {"ip": "x"})
    with suppress(KeyError):
        LIMITS.reset("c", {})
    LIMITS.table()
    LIMITS.reclaim()

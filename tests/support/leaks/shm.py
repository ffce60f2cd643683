import os
from contextlib import suppress

from fastcore.shm import Region, RegionError
from tests.support.leaks.registry import operation

REGION = Region(1 << 20)


@operation("a section's view")
def section() -> None:
    view = REGION.section("one", 4096)
    view[0] = 1
    view.release()
    REGION.section("one")[:10].tobytes()
    REGION.sections()
    for call in (lambda: REGION.section("one", 5000), lambda: REGION.section("none"), lambda: REGION.section("A", 64)):
        with suppress(RegionError, KeyError, ValueError):
            call()


@operation("create, attach and close a region", weight=20)
def region() -> None:
    created = Region(1 << 20)
    created.section("a", 64)
    other = Region.attach(os.dup(created.fd))
    other.section("a", 64)[0] = 1
    other.close()
    created.close()
    with suppress(ValueError):
        created.section("a", 64)
    with suppress(ValueError):
        Region(0)
    Region(1 << 20)  # This region is closed by deallocation.

"""Long inputs and replies of the key browser let the event loop serve other clients."""

import io
from collections.abc import Callable

import pytest

from fastcore_services.common.runtime import time_slice
from fastcore_services.kv.control.data_api.quoting import unescape
from fastcore_services.kv.control.data_api.replies import ReplyParser
from fastcore_services.kv.control.data_api.session import BROWSING

COUNT = 1000
WORK = {
    "escapes": lambda: unescape(r"\x00" * COUNT),
    "parsing": lambda: ReplyParser(io.BytesIO(b"*%d\r\n" % COUNT + b":1\r\n" * COUNT), BROWSING).read(),
}


@pytest.mark.parametrize("work", WORK.values(), ids=WORK)
def test_long_work_yields_when_its_time_slice_ends(work: Callable[[], object], monkeypatch: pytest.MonkeyPatch) -> None:
    yields: list[None] = []
    monkeypatch.setattr(time_slice, "SLICE_SECONDS", 0)
    monkeypatch.setattr(time_slice, "_slice_end", 0)
    monkeypatch.setattr(time_slice, "yield_to_loop", lambda: yields.append(None))
    work()
    assert len(yields) >= COUNT // time_slice.STEPS_PER_CLOCK_READ

"""Host names of targets are looked up again on request."""

import gevent.queue
import pytest

from fastcore._internal.proxy import Endpoint
from fastcore_services.gateway.config.model import Upstream
from fastcore_services.gateway.upstreams import resolver
from tests.support.waiting import SECONDS


@pytest.mark.parametrize("interval", [0, "1h"])
def test_refresh_finds_a_moved_target_before_the_interval_has_passed(
    monkeypatch: pytest.MonkeyPatch, interval: object
) -> None:
    answers = iter(["10.0.0.1", "10.0.0.2"])
    monkeypatch.setattr(resolver, "resolve", lambda address: [(next(answers), address.port)])
    applied: gevent.queue.Queue[list[Endpoint]] = gevent.queue.Queue()
    model = Upstream.model_validate({"targets": ["api:80"], "resolve_interval": interval})
    names = resolver.Resolver("u", model, applied.put, known={})
    names.start()
    assert applied.get(timeout=SECONDS)[0].address == ("10.0.0.1", 80)
    names.refresh()
    assert applied.get(timeout=SECONDS)[0].address == ("10.0.0.2", 80)
    names.stop()

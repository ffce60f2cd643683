"""The metrics of the upstreams stay right if a reload comes between two steps of publishing them."""

from collections.abc import Iterator

import pytest

from fastcore._internal.proxy import Proxy
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.metrics import EngineMetrics
from fastcore_services.gateway.reload.compiled import no_yield
from fastcore_services.gateway.upstreams.upstream_set import UpstreamSet

TARGET = {"targets": ["192.0.2.1:80"]}
BEFORE = {"kept": TARGET, "removed": TARGET, "replaced": TARGET, "moved": TARGET}
AFTER = {
    "kept": TARGET,
    "replaced": TARGET | {"keepalive": 1},
    "moved": {"targets": ["192.0.2.2:80"]},
    "added": TARGET,
}


class Worker:
    def __init__(self) -> None:
        region = Region()
        proxy = Proxy(Reactor())
        self.metrics = Metrics(region, slots_max=1)
        self.upstreams = UpstreamSet(proxy, self.metrics, "g", region)
        self.engine_metrics = EngineMetrics(proxy, self.upstreams, self.metrics, "g")

    def reload(self, upstreams: dict[str, object]) -> None:
        settings = Gateway.model_validate({"upstreams": upstreams, "routes": [{"path": "/", "upstream": "kept"}]})
        self.upstreams.commit(self.upstreams.prepare(settings, no_yield))
        self.engine_metrics.publish(no_yield)

    def targets_up(self) -> dict[tuple[str, str], int]:
        samples = self.metrics.samples("g_endpoint_up")
        return {(labels["upstream"], labels["endpoint"]): value for labels, value in samples if value}


@pytest.fixture
def worker() -> Iterator[Worker]:
    worker = Worker()
    worker.reload(BEFORE)
    yield worker
    worker.upstreams.stop()


@pytest.mark.parametrize("reload_step", range(len(BEFORE)))
def test_reload_during_publishing_leaves_only_the_new_targets_up(worker: Worker, reload_step: int) -> None:
    steps = iter(range(len(BEFORE)))

    def maybe_reload() -> None:
        if next(steps) == reload_step:
            worker.reload(AFTER)

    worker.engine_metrics.publish(maybe_reload)
    assert worker.targets_up() == {
        ("kept", "192.0.2.1:80"): 1,
        ("replaced", "192.0.2.1:80"): 1,
        ("moved", "192.0.2.2:80"): 1,
        ("added", "192.0.2.1:80"): 1,
    }

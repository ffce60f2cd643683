"""An in-process task control plane with a simulated disk and clock."""

import json
from typing import Any

import falcon.testing

from fastcore.disk import SimDisk
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.control import create_app
from fastcore_services.tasks.control.history import History
from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.reports import Done, Failed, Report
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.metrics import MetricsPublisher
from fastcore_services.tasks.problems.broker import BrokerWatch
from fastcore_services.tasks.service import TaskService
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import StoreRules
from fastcore_services.tasks.summary import CachedQuery, summarize

NOW = 1_800_000_000_000  # 2027-01-15T08:00:00Z


class ControlPlane:
    def __init__(self, settings: str = "", **rules: Any):
        self.now = NOW
        loaded = load_settings(text=settings, environ={}).settings
        assert loaded is not None
        self.service = TaskService(loaded)
        self.disk = SimDisk(1)
        self.store = EmbeddedStore(self.disk, StoreRules(**rules), NOW, rng=lambda: 0.0, segment_bytes=1 << 20)
        self.service.server = TaskServer(self.store, clock=lambda: self.now)
        self.server = self.service.server
        self.service.metrics = Metrics()
        self.service.publisher = MetricsPublisher(self.store, self.service.metrics)
        self.service.history = History(self.store, self.server.executor.lock, self.server.clock)
        self.history = self.service.history
        self.service.summary = CachedQuery(summarize, self.store, self.server.executor.lock, self.server.clock)
        region = Region(16 << 20)
        metrics = Metrics(region, series_max=64, slots_max=1)
        metrics.claim()
        self.monitor = BrokerWatch(self.server, self.service.summary, lambda: loaded, region, metrics).monitor
        self.service.monitor = self.monitor
        self.client = falcon.testing.TestClient(create_app(self.service), headers={"Host": "localhost"})

    def request(self, method: str, path: str, sent: Any = None, **headers: str) -> falcon.testing.Result:
        """Simulate a request. `sent` is the body: bytes are sent unchanged, and other values as JSON."""
        if sent is not None:
            headers.setdefault("Content-Type", "application/json")
        body = sent if sent is None or isinstance(sent, bytes) else json.dumps(sent).encode()
        return self.client.simulate_request(method, path, body=body, headers=headers)

    def get(self, path: str) -> Any:
        response = self.request("GET", path)
        assert response.status_code == 200, response.text
        return response.json

    def push(self, jid: str, **members: Any) -> None:
        job = read_job(json.dumps({"jid": jid, "jobtype": "t", "args": [], **members}).encode(), self.now)
        assert self.store.push([job], self.now) == [None]

    def claim(self, *queues: str, wid: str = "w") -> str:
        """Claim one job as worker `wid` and return its jid."""
        worker = self.store.workers.by_wid.get(wid) or self.store.hello(wid, {"hostname": "h", "pid": 5}, self.now)
        [got] = self.store.claim(worker, queues or ("default",), 1, self.now)
        return str(json.loads(got)["jid"])

    def done(self, jid: str, result: Any = None, wid: str = "w") -> None:
        text = json.dumps(result).encode()
        report = Report(done=[Done(jid, None, text)])  # type: ignore[arg-type]
        assert self.store.report(self.store.workers.by_wid[wid], report, self.now) == {}

    def fail(self, jid: str, wid: str = "w", **fields: Any) -> None:
        failed = Failed(jid, None, "E", "broke", ["line 1", "line 2"], **fields)
        assert self.store.report(self.store.workers.by_wid[wid], Report(failed=[failed]), self.now) == {}

    def create_dead_job(self, jid: str, **members: Any) -> None:
        """Create a dead job."""
        self.push(jid, **members)
        assert self.claim(members.get("queue", "default")) == jid
        self.fail(jid, final=True)

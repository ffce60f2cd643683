"""Reads the queries of the services' Grafana dashboards."""

import json
from typing import NamedTuple

from tests.support.contracts.monitoring import SERVICES


class Query(NamedTuple):
    panel: str
    legend: str
    template: str

    def for_instances(self, pattern: str = ".*") -> str:
        """Return the PromQL that Grafana sends if the instances that match `pattern` are selected."""
        return self.template.replace("$__rate_interval", "5m").replace("$instance", pattern)


def read_queries(service: str) -> list[Query]:
    panels = json.loads((SERVICES / service / "monitoring/dashboard.json").read_text())["panels"]
    return [
        Query(panel["title"], target.get("legendFormat", ""), target["expr"])
        for panel in panels
        for target in panel.get("targets", ())
    ]

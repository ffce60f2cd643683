"""Contract tests for the runbook, dashboard and metrics of every service."""

import importlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

from ruamel.yaml import YAML

from fastcore_services.common.problems.conditions import ConditionTable
from tests.support.processes import ROOT

SERVICES = ROOT / "src/apps/fastcore_services"
CHECKED_NAME = re.compile(r'(?:series\("|\{(?:prefix|PREFIX)\}_)(\w+)')
NAME = re.compile(r"fastcore_[a-z0-9_]+")


def promtool(*arguments: object, text: str | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["promtool", *map(str, arguments)], input=text, capture_output=True, text=True)


def write_rules(file: Path, rules: list[dict[str, Any]]) -> None:
    with file.open("w") as stream:
        YAML(typ="safe").dump({"groups": [{"name": "written", "rules": rules}]}, stream)


def read_runbook(page: str) -> dict[str, str]:
    """Return the entries of a runbook by their names, and verify that each has all parts."""
    entries = dict(re.findall(r"^## (\w+)\n(.*?)(?=^## |\Z)", (ROOT / page).read_text(), re.M | re.S))
    for name, text in entries.items():
        assert re.findall(r"^- \*\*(\w+):", text, re.M) == ["Meaning", "Impact", "Diagnosis", "Remedy"], name
    return entries


def verify_runbook(table: ConditionTable) -> None:
    assert list(read_runbook(table.runbook)) == [condition.name for condition in table]


class MonitoringContract:
    """Monitoring tests that each service inherits.

    A subclass sets `service` and provides an `exposition` fixture: the /metrics output after some activity.
    """

    service: ClassVar[str]

    @property
    def directory(self) -> Path:
        return SERVICES / self.service / "monitoring"

    @property
    def runbook(self) -> str:
        return f"docs/deployment/runbooks/{self.service}.md"

    def panels(self) -> list[dict[str, Any]]:
        panels: list[dict[str, Any]] = json.loads((self.directory / "dashboard.json").read_text())["panels"]
        return panels

    def expressions(self) -> Iterator[str]:
        """Yield the PromQL query of every panel, with Grafana variables replaced by concrete values."""
        for panel in self.panels():
            for target in panel.get("targets", ()):
                yield target["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*")

    def test_every_condition_has_a_complete_runbook_entry(self) -> None:
        table = importlib.import_module(f"fastcore_services.{self.service}.problems.conditions").CONDITIONS
        verify_runbook(table)

    def test_dashboard_queries_are_valid_promql(self, tmp_path: Path) -> None:
        rules = [{"record": f"panel:{number}", "expr": text} for number, text in enumerate(self.expressions())]
        assert len(rules) > 20
        write_rules(tmp_path / "panels.yaml", rules)
        checked = promtool("check", "rules", tmp_path / "panels.yaml")
        assert checked.returncode == 0, checked.stderr

    def test_dashboard_panels_have_unique_ids_and_do_not_overlap(self) -> None:
        panels = self.panels()
        assert len({panel["id"] for panel in panels}) == len(panels)
        occupied: set[tuple[int, int]] = set()
        for panel in panels:
            position = panel["gridPos"]
            cells = {(position["x"] + x, position["y"] + y) for x in range(position["w"]) for y in range(position["h"])}
            assert not cells & occupied and position["x"] + position["w"] <= 24, panel["title"]
            occupied |= cells

    def test_every_metric_used_by_checks_dashboard_and_runbook_is_exported(self, exposition: str) -> None:
        names = {line.partition("{")[0].partition(" ")[0] for line in exposition.splitlines() if line[:1] != "#"}
        for expression in self.expressions():
            assert set(NAME.findall(expression)) <= names, expression
        for name in re.findall(r"[` ](fastcore_\w+)", (ROOT / self.runbook).read_text()):
            assert names & {name, f"{name}_bucket"}, name
        # A check whose metric has been renamed would never observe anything.
        checks = "".join(file.read_text() for file in (SERVICES / self.service / "problems").glob("*.py"))
        for name in CHECKED_NAME.findall(checks):
            full_name = f"fastcore_{self.service}_{name}"
            assert names & {full_name, f"{full_name}_total", f"{full_name}_bucket"}, full_name
        assert "fastcore_problem_checks_total" in names

    def test_metrics_pass_promtool_lint(self, exposition: str) -> None:
        checked = promtool("check", "metrics", text=exposition)
        assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")

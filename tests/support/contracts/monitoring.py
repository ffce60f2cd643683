"""Contract tests for the alert rules, dashboard and metrics of every service."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from ruamel.yaml import YAML

from tests.support.processes import ROOT

SERVICES = ROOT / "src/apps/fastcore_services"
NAME = re.compile(r"fastcore_[a-z0-9_]+")


def promtool(*arguments: object, text: str | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["promtool", *map(str, arguments)], input=text, capture_output=True, text=True)


def write_rules(file: Path, rules: list[dict[str, Any]]) -> None:
    with file.open("w") as stream:
        YAML(typ="safe").dump({"groups": [{"name": "written", "rules": rules}]}, stream)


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

    def rules(self) -> list[dict[str, Any]]:
        rules: list[dict[str, Any]] = YAML(typ="safe").load(self.directory / "alerts.yaml")["groups"][0]["rules"]
        return rules

    def panels(self) -> list[dict[str, Any]]:
        panels: list[dict[str, Any]] = json.loads((self.directory / "dashboard.json").read_text())["panels"]
        return panels

    def expressions(self) -> Iterator[str]:
        """Yield the PromQL query of every panel, with Grafana variables replaced by concrete values."""
        for panel in self.panels():
            for target in panel.get("targets", ()):
                yield target["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*")

    def test_alert_rules_are_valid_and_pass_their_promtool_tests(self) -> None:
        for command, file in (("check", "alerts.yaml"), ("test", "alerts_test.yaml")):
            checked = promtool(command, "rules", self.directory / file)
            assert checked.returncode == 0, checked.stdout + checked.stderr

    @pytest.mark.full
    @pytest.mark.parametrize("value", ["vector(1)", "vector(1) > 1"], ids=["always", "never"])
    def test_promtool_tests_fail_if_an_alert_is_changed_to_fire_always_or_never(
        self, value: str, tmp_path: Path
    ) -> None:
        rules = self.rules()
        write_rules(tmp_path / "alerts.yaml", [{**rule, "expr": value, "for": "0s"} for rule in rules])
        (tmp_path / "alerts_test.yaml").write_text((self.directory / "alerts_test.yaml").read_text())
        tested = promtool("test", "rules", tmp_path / "alerts_test.yaml")
        reported = set(re.findall(r"\w+", tested.stdout + tested.stderr))  # promtool names each alert whose test fails.
        assert reported >= {rule["alert"] for rule in rules}

    def test_every_alert_has_summary_runbook_and_severity(self) -> None:
        for rule in self.rules():
            assert rule["annotations"].keys() == {"summary", "runbook_url"}, rule["alert"]
            assert rule["labels"]["severity"] in ("page", "ticket"), rule["alert"]

    def test_every_alert_links_to_a_complete_runbook_entry(self) -> None:
        entries = dict(re.findall(r"^## (\w+)\n(.*?)(?=^## |\Z)", (ROOT / self.runbook).read_text(), re.M | re.S))
        assert list(entries) == [rule["alert"] for rule in self.rules()]
        for rule in self.rules():
            assert rule["annotations"]["runbook_url"] == f"{self.runbook}#{rule['alert'].lower()}"
            assert re.findall(r"\*\*(\w+):", entries[rule["alert"]]) == ["Meaning", "Impact", "Diagnosis", "Remedy"]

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

    def test_every_metric_used_by_alerts_dashboard_and_runbook_is_exported(self, exposition: str) -> None:
        names = {line.partition("{")[0].partition(" ")[0] for line in exposition.splitlines() if line[:1] != "#"}
        for expression in [*(rule["expr"] for rule in self.rules()), *self.expressions()]:
            assert set(NAME.findall(expression)) <= names, expression
        for name in re.findall(r"[` ](fastcore_\w+)", (ROOT / self.runbook).read_text()):
            assert names & {name, f"{name}_bucket"}, name

    def test_metrics_pass_promtool_lint(self, exposition: str) -> None:
        checked = promtool("check", "metrics", text=exposition)
        assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")

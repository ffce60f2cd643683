"""What holds for the alert rules and the dashboard of every service: each alert fires where it should, and every figure
they ask for is there."""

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
    """A subclass names the service and has a fixture `exposition`: what /metrics says once there was something to
    count."""

    service: ClassVar[str]

    @property
    def folder(self) -> Path:
        return SERVICES / self.service / "monitoring"

    def rules(self) -> list[dict[str, Any]]:
        rules: list[dict[str, Any]] = YAML(typ="safe").load(self.folder / "alerts.yaml")["groups"][0]["rules"]
        return rules

    def panels(self) -> list[dict[str, Any]]:
        panels: list[dict[str, Any]] = json.loads((self.folder / "dashboard.json").read_text())["panels"]
        return panels

    def expressions(self) -> Iterator[str]:
        """Of all panels, with Grafana's variables as Prometheus could have them."""
        for panel in self.panels():
            for target in panel.get("targets", ()):
                yield target["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*")

    def test_the_rules_are_right(self) -> None:
        for command, file in (("check", "alerts.yaml"), ("test", "alerts_test.yaml")):
            checked = promtool(command, "rules", self.folder / file)
            assert checked.returncode == 0, checked.stdout + checked.stderr

    @pytest.mark.full
    @pytest.mark.parametrize("value", ["vector(1)", "vector(1) > 1"], ids=["always", "never"])
    def test_an_alert_that_fires_always_or_never_would_be_noticed(self, value: str, tmp_path: Path) -> None:
        rules = self.rules()
        write_rules(tmp_path / "alerts.yaml", [{**rule, "expr": value, "for": "0s"} for rule in rules])
        (tmp_path / "alerts_test.yaml").write_text((self.folder / "alerts_test.yaml").read_text())
        tested = promtool("test", "rules", tmp_path / "alerts_test.yaml")
        noticed = set(re.findall(r"\w+", tested.stdout + tested.stderr))  # it names those whose tests fail
        assert noticed >= {rule["alert"] for rule in rules}

    def test_every_alert_says_what_to_do(self) -> None:
        for rule in self.rules():
            assert rule["annotations"].keys() == {"summary", "description"}, rule["alert"]
            assert rule["labels"]["severity"] in ("page", "ticket"), rule["alert"]

    def test_the_dashboard_asks_in_promql(self, tmp_path: Path) -> None:
        rules = [{"record": f"panel:{number}", "expr": text} for number, text in enumerate(self.expressions())]
        assert len(rules) > 20
        write_rules(tmp_path / "panels.yaml", rules)
        checked = promtool("check", "rules", tmp_path / "panels.yaml")
        assert checked.returncode == 0, checked.stderr

    def test_the_dashboard_is_laid_out(self) -> None:
        panels = self.panels()
        assert len({panel["id"] for panel in panels}) == len(panels)
        taken: set[tuple[int, int]] = set()
        for panel in panels:
            place = panel["gridPos"]
            cells = {(place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])}
            assert not cells & taken and place["x"] + place["w"] <= 24, panel["title"]
            taken |= cells

    def test_every_figure_they_ask_for_is_there(self, exposition: str) -> None:
        names = {line.partition("{")[0].partition(" ")[0] for line in exposition.splitlines() if line[:1] != "#"}
        for expression in [*(rule["expr"] for rule in self.rules()), *self.expressions()]:
            assert set(NAME.findall(expression)) <= names, expression

    def test_promtool_finds_nothing_to_say(self, exposition: str) -> None:
        checked = promtool("check", "metrics", text=exposition)
        assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")

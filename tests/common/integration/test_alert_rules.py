"""The Prometheus rules, and the runbook entries that all services share."""

import re
from pathlib import Path
from typing import Any

import pytest
from ruamel.yaml import YAML

from fastcore_services.common.problems.conditions import COMMON
from tests.support.contracts.monitoring import SERVICES, promtool, read_runbook, verify_runbook, write_rules

DIRECTORY = SERVICES / "common/monitoring"
RUNBOOK = "docs/deployment/runbooks/index.md"


def rules() -> list[dict[str, Any]]:
    return list(YAML(typ="safe").load(DIRECTORY / "alerts.yaml")["groups"][0]["rules"])


def test_alert_rules_are_valid_and_pass_their_promtool_tests() -> None:
    for command, file in (("check", "alerts.yaml"), ("test", "alerts_test.yaml")):
        checked = promtool(command, "rules", DIRECTORY / file)
        assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.full
@pytest.mark.parametrize("value", ["vector(1)", "vector(1) > 1"], ids=["always", "never"])
def test_promtool_tests_fail_if_an_alert_is_changed_to_fire_always_or_never(value: str, tmp_path: Path) -> None:
    write_rules(tmp_path / "alerts.yaml", [{**rule, "expr": value, "for": "0s"} for rule in rules()])
    (tmp_path / "alerts_test.yaml").write_text((DIRECTORY / "alerts_test.yaml").read_text())
    tested = promtool("test", "rules", tmp_path / "alerts_test.yaml")
    reported = set(re.findall(r"\w+", tested.stdout + tested.stderr))  # promtool names each alert whose test fails.
    assert reported >= {rule["alert"] for rule in rules()}


def test_every_alert_and_common_condition_has_a_complete_runbook_entry() -> None:
    verify_runbook(COMMON)
    passing_on, *others = rules()
    assert passing_on["annotations"]["runbook_url"] == "{{ $labels.runbook }}"
    assert list(read_runbook(RUNBOOK)) == [rule["alert"] for rule in others]
    for rule in others:
        assert rule["annotations"]["runbook_url"] == f"{RUNBOOK}#{rule['alert'].lower()}"

"""The manifests match the schemas of Kubernetes, each other, and the settings that they contain."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from tests.deploy.support import manifests
from tests.deploy.support.commands import check_command
from tests.support.contracts.monitoring import promtool

pytestmark = pytest.mark.full  # kustomize comes from conda-forge, which `make test` does not require.

WORKLOADS = "gateway", "tasks", "realtime", "kv", "worker"
OLDEST_KUBERNETES = "1.32"


def test_manifests_pass_the_strict_schemas_and_a_misspelt_key_does_not(tmp_path: Path) -> None:
    def validate(text: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "all.yaml").write_text(text)
        command = [Path(sys.executable).with_name("kubernetes-validate"), "--strict", "-k", OLDEST_KUBERNETES]
        return subprocess.run([*command, tmp_path / "all.yaml"], capture_output=True, text=True)

    validated = validate(manifests.render())
    assert validated.returncode == 0, validated.stdout
    assert validated.stdout.count(" passed ") == len(manifests.render().split("\n---\n"))  # It skips unknown kinds.
    misspelt = validate(json.dumps(manifests.workloads()["kv"]).replace("livenessProbe", "livelinessProbe"))
    assert misspelt.returncode != 0 and "livelinessProbe" in misspelt.stdout


@pytest.mark.parametrize("name", WORKLOADS)
def test_container_has_valid_settings_listens_on_its_ports_and_has_time_to_drain(name: str, tmp_path: Path) -> None:
    checked = check_command(*manifests.prepare(name, tmp_path))
    container = manifests.container(name)
    pod = manifests.pod_spec(name)
    assert checked.ports == {port["containerPort"] for port in container["ports"]}
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert manifests.port_number(name, container[probe]["httpGet"]["port"]) in checked.ports
    delay = container["lifecycle"]["preStop"]["sleep"]["seconds"] if "lifecycle" in container else 0
    assert delay + checked.stop_seconds < pod["terminationGracePeriodSeconds"]
    assert pod["securityContext"]["runAsNonRoot"] and container["securityContext"]["readOnlyRootFilesystem"]


def test_worker_runs_the_client_from_the_image_of_the_application() -> None:
    container = manifests.container("worker")
    assert container["command"] == ["fastcore-client"]
    assert container["image"] != manifests.container("tasks")["image"]


def test_each_service_and_disruption_budget_selects_exactly_one_workload() -> None:
    def select(labels: dict[str, str]) -> str:
        pods = {name: one["spec"]["template"]["metadata"]["labels"] for name, one in manifests.workloads().items()}
        (name,) = (name for name in pods if labels.items() <= pods[name].items())
        return name

    budgets = manifests.objects("PodDisruptionBudget").values()
    assert {select(budget["spec"]["selector"]["matchLabels"]) for budget in budgets} == set(WORKLOADS)
    for service in manifests.objects("Service").values():
        for port in service["spec"]["ports"]:
            assert manifests.port_number(select(service["spec"]["selector"]), port["targetPort"]) == port["port"]


@pytest.mark.parametrize("name", ["gateway", "realtime", "worker"])
def test_urls_name_a_port_of_a_service(name: str, tmp_path: Path) -> None:
    process = manifests.prepare(name, tmp_path)
    text = " ".join([*process.environment.values(), *(file.read_text() for file in tmp_path.glob("config/*"))])
    addresses = re.findall(r"(?:@|http://)(?:kv-\d\.)?([a-z-]+):(\d+)", text)
    assert addresses
    for service, number in addresses:
        assert int(number) in [port["port"] for port in manifests.objects("Service")[service]["spec"]["ports"]]


def test_kv_pods_start_and_find_each_other_before_they_are_ready(tmp_path: Path) -> None:
    spec = manifests.workloads()["kv"]["spec"]
    service = manifests.objects("Service")[spec["serviceName"]]["spec"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
    manifests.prepare("kv", tmp_path)
    indexes = range(spec["ordinals"]["start"], spec["ordinals"]["start"] + spec["replicas"])
    peers = YAML(typ="safe").load(tmp_path / "config/kv.yaml")["peers"]
    assert [peer.partition(".$")[0] for peer in peers] == [f"{n}=kv-{n}.{spec['serviceName']}" for n in indexes]


def test_queue_depth_counts_each_job_once_and_omits_the_backlog_of_a_paused_queue(tmp_path: Path) -> None:
    (rule,) = YAML(typ="safe").load(manifests.KUBERNETES / "monitoring/adapter-values.yaml")["rules"]["external"]
    (metric,) = manifests.objects("HorizontalPodAutoscaler")["worker"]["spec"]["metrics"]
    assert metric["external"]["metric"] == {
        "name": rule["name"]["as"],
        "selector": {"matchLabels": {"queue": "default"}},
    }
    series = []
    for broker, namespace in (("a", "fastcore"), ("b", "fastcore"), ("c", "staging")):
        for queue in ("default", "other"):
            labels = f'instance="{broker}",namespace="{namespace}",queue="{queue}"'
            series.append({"series": f"fastcore_tasks_queue_paused{{{labels}}}", "values": "0 1"})
            for state, jobs in (("ready", 10), ("leased", 4), ("delayed", 100), ("held_back", 1000)):
                values = f"{jobs * (7 if namespace == 'staging' else 1)}x1"
                series.append({"series": f'fastcore_tasks_queue_jobs{{{labels},state="{state}"}}', "values": values})
    query = rule["metricsQuery"].replace("<<.LabelMatchers>>", 'namespace="fastcore",queue="default"')
    cases = [
        {"expr": query, "eval_time": time, "exp_samples": [{"labels": '{queue="default"}', "value": depth}]}
        for time, depth in (("0m", 14), ("1m", 4))
    ]
    file = tmp_path / "test.yaml"
    file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": cases}]}))
    tested = promtool("test", "rules", file)
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_scrape_job_passes_promtool_and_a_misspelt_key_does_not(tmp_path: Path) -> None:
    config = YAML(typ="safe").load(manifests.KUBERNETES / "monitoring/prometheus.yaml")
    del config["scrape_configs"][0]["kubernetes_sd_configs"]  # Debian builds promtool without Kubernetes discovery.
    for key, status in (("target_label", 0), ("target_lable", 1)):
        (tmp_path / "config.yaml").write_text(json.dumps(config).replace("target_label", key))
        assert promtool("check", "config", "--syntax-only", tmp_path / "config.yaml").returncode == status

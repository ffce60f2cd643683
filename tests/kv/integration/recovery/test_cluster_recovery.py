"""Follows the instructions about nodes and membership in the documentation and in the problems."""

import re
import resource
import subprocess
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.fake_clock import FakeClock
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

DAY = 86_400
SMALL = "limits: {request: 1MB}\n"
FAKE_SSH = 'ssh() { echo "$@"; read status; return $status; }\n'
"""Lets the test run each remote command and return its exit status."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, settings=SMALL, groups=2)
    try:
        cluster.retry("SET", "key", "kept")
        yield cluster
    finally:
        cluster.kill()


def kv(node: KvProcess, *arguments: str) -> int:
    return main(["kv", *arguments, "-c", str(node.file)])


def join(member: KvProcess, directory: Path) -> KvProcess:
    [port] = free_ports(1)
    seed = member.get("/cluster")["nodes"][0]["address"]
    settings = (
        f"mode: sharded\njoin: ['{seed}']\npeer_listen: 127.0.0.1:{port}\npeer_secret: a secret of all nodes\n{SMALL}"
    )
    return KvProcess(directory, settings)


def wait_for_advice(node: KvProcess, problem: str, advice: str) -> None:
    eventually(
        lambda: any(
            problem in condition["summary"] and advice in condition["advice"] for condition in node.get("/conditions")
        ),
        problem,
        60,
    )


def assert_recovers(cluster: KvCluster, node: KvProcess) -> None:
    eventually(lambda: kv(node, "status") == 0, "a healthy cluster", 60)
    assert cluster.retry("GET", "key") == "kept"


def test_rolling_restart_waits_while_the_cluster_is_degraded(cluster: KvCluster) -> None:
    [script] = re.findall(r"```sh\n(wait_until_healthy.*?)```", (ROOT / "docs/kv/operations.md").read_text(), re.DOTALL)
    cluster.nodes[3].kill()
    wait_for_advice(cluster.nodes[1], "Node 3 is down", "Start it again")
    restarted = list[int]()
    checks = 0
    with subprocess.Popen(["bash", "-c", FAKE_SSH + script], stdin=PIPE, stdout=PIPE, text=True, bufsize=1) as shell:
        try:
            assert shell.stdin and shell.stdout
            for line in shell.stdout:
                host, program, *_ = line.split()
                node = cluster.nodes[int(host[-1])]
                status = 0
                if program == "systemctl":
                    assert len(cluster.running) == 3, "a node was restarted while another one was down"
                    node.stop()
                    node.launch()
                    restarted.append(int(host[-1]))
                else:
                    status = kv(node, "status")
                    checks = checks + 1
                    assert checks < 120, "the cluster does not become healthy"
                    if checks == 2:
                        cluster.nodes[3].launch()
                print(status, file=shell.stdin)
        finally:
            shell.kill()
    assert restarted == [1, 2, 3]
    assert_recovers(cluster, cluster.nodes[1])


def test_cluster_that_lost_its_quorum_recovers_when_the_nodes_restart(cluster: KvCluster) -> None:
    for number in (2, 3):
        cluster.nodes[number].kill()
    wait_for_advice(cluster.nodes[1], "have no leader", "start them again")
    assert kv(cluster.nodes[1], "status") == 1
    cluster.start()
    assert_recovers(cluster, cluster.nodes[1])


def test_node_with_a_failed_disk_recovers_after_a_restart(cluster: KvCluster) -> None:
    first = cluster.nodes[1]
    failing = cluster.nodes[3]
    assert_recovers(cluster, first)
    worker = re.findall(r"Booting worker with pid: (\d+)", "".join(failing.log))[-1]
    resource.prlimit(int(worker), resource.RLIMIT_FSIZE, (1, 1))
    cluster.retry("SET", "key", "kept")
    wait_for_advice(failing, "The disk failed", "restart the node")
    eventually(lambda: kv(first, "status") == 1, "a degraded cluster", 60)
    assert failing.terminate() != 0 and "stopped without writing all its data" in failing.log_text()
    assert "Traceback" not in failing.log_text()
    failing.start()
    assert_recovers(cluster, first)


def test_drained_node_can_be_resumed(cluster: KvCluster) -> None:
    first = cluster.nodes[1]
    third = cluster.nodes[3]
    assert_recovers(cluster, first)
    first.post("/cluster/replicas", {"replicas": 2})
    first.post("/cluster/nodes/3/drain", {})
    wait_for_advice(first, "has been drained", "resume it")
    first.post("/cluster/nodes/3/resume", {})
    eventually(lambda: third.get("/status")["groups"], "it receives replicas", 60)
    assert_recovers(cluster, first)


@pytest.mark.parametrize("remedy", ["add-node", "lower-replicas"])
def test_blocked_drain_finishes_after_adding_a_node_or_lowering_the_replica_count(tmp_path: Path, remedy: str) -> None:
    cluster = KvCluster(tmp_path, 4, SMALL, groups=4)
    try:
        first = cluster.nodes[1]
        cluster.retry("SET", "key", "kept")
        assert_recovers(cluster, first)
        cluster.nodes.pop(4).stop()
        eventually(lambda: first.get("/cluster")["leader"] in (1, 2, 3), "a leader of group 0")
        first.post("/cluster/nodes/3/drain", {})
        first.post("/cluster/nodes/4/fail", {})
        wait_for_advice(first, "Node 3 cannot be drained", "Add a node, or lower the number of replicas")
        if remedy == "add-node":
            cluster.nodes[5] = join(first, tmp_path)
        else:
            first.post("/cluster/replicas", {"replicas": 2})
        wait_for_advice(first, "Node 3 has been drained", "Remove it")
        assert cluster.retry("GET", "key") == "kept"
    finally:
        cluster.kill()


def test_lost_machine_is_replaced_by_joining_a_new_node_and_removing_the_old_one(
    cluster: KvCluster, tmp_path: Path
) -> None:
    first = cluster.nodes[1]
    assert_recovers(cluster, first)
    cluster.nodes.pop(3).kill()
    eventually(lambda: first.get("/cluster")["leader"] in (1, 2), "a leader of group 0")
    first.post("/cluster/nodes/3/fail", {})
    wait_for_advice(first, "marked as failed", "add a node")
    cluster.nodes[4] = join(first, tmp_path)
    wait_for_advice(first, "marked as failed", "run `fastcore kv remove`")
    assert kv(first, "status") == 1
    assert kv(first, "remove", "3") == 0
    assert_recovers(cluster, first)


def test_removed_node_rejoins_when_restarted_without_its_old_data_directory(cluster: KvCluster, tmp_path: Path) -> None:
    first = cluster.nodes[1]
    third = cluster.nodes[3]
    assert_recovers(cluster, first)
    assert kv(first, "remove", "3") == 1, "the number of replicas must be lowered first"
    first.post("/cluster/replicas", {"replicas": 2})
    assert kv(first, "remove", "3") == 0
    wait_for_advice(third, "has been removed", "move the directory away")
    third.stop()
    third.data.rename(tmp_path / "moved")
    third.start()
    eventually(lambda: third.get("/status")["groups"], "it receives replicas", 60)
    assert_recovers(cluster, third)


def test_cluster_survives_and_reports_clocks_that_are_a_day_off(tmp_path: Path, capsys: Any) -> None:
    clock = FakeClock(tmp_path / "clock", DAY)
    cluster = KvCluster(tmp_path, settings=SMALL, start=False, environments={2: clock.environment})
    first, skewed, third = cluster.nodes.values()

    def assert_reported(direction: str) -> None:
        text = f"the clock of node 2 is 86,\\d+.\\d s {direction}"
        for node in (first, skewed):
            node.wait_for_line(f"WARNING clock skew: {text}")
        wait_for_advice(first, direction, "Correct its clock")
        assert_recovers(cluster, first)
        assert re.search(f"Warning: Clock skew: {text}", capsys.readouterr().out)
        assert re.search(r"^fastcore_kv_clock_skew_seconds 86\d{3}$", skewed.get("/metrics"), re.MULTILINE)

    try:
        cluster.launch()
        assert kv(skewed, "bootstrap") == 0
        cluster.retry("SET", "key", "kept")
        assert_reported("ahead of")

        # The node restarts two days earlier at a new address, which only its gossip can announce.
        clock.set(-DAY)
        skewed.stop()
        [port] = free_ports(1)
        address = re.findall(r"peer_listen: (\S+)\n", skewed.file.read_text())[0]
        skewed.file.write_text(skewed.file.read_text().replace(address, f"127.0.0.1:{port}"))
        skewed.start()
        assert_reported("behind")
        first.wait_for_line(f"node 2 changed its peer address from {address} to 127.0.0.1:{port}")

        third.kill()
        clock.set(0)
        cluster.retry("SET", "key", "written with the vote of node 2")
        first.wait_for_line("the clock of node 2 is synchronized again")
        eventually(lambda: "Clock skew" not in str(first.get("/conditions")))
    finally:
        cluster.kill()


def test_node_marked_as_failed_rejoins_when_it_is_started(cluster: KvCluster) -> None:
    first = cluster.nodes[1]
    third = cluster.nodes[3]
    assert_recovers(cluster, first)
    third.stop()
    eventually(lambda: first.get("/cluster")["leader"] in (1, 2), "a leader of group 0")
    first.post("/cluster/nodes/3/fail", {})
    first.post("/cluster/replicas", {"replicas": 2})
    wait_for_advice(first, "marked as failed", "Start it again")
    third.start()
    assert_recovers(cluster, first)


def test_node_joins_only_after_its_wrong_peer_secret_is_corrected(cluster: KvCluster, tmp_path: Path) -> None:
    first = cluster.nodes[1]
    first.post("/cluster/replicas", {"replicas": 4})
    wait_for_advice(first, "only 3 usable node(s)", "Add nodes")
    [port] = free_ports(1)
    seed = first.get("/cluster")["nodes"][0]["address"]
    settings = (
        f"mode: sharded\njoin: ['{seed}']\npeer_listen: 127.0.0.1:{port}\npeer_secret: a typo of all nodes\n{SMALL}"
    )
    new = KvProcess(tmp_path, settings, start=False)
    cluster.nodes[4] = new
    new.launch()
    new.wait_for_line("waiting for a cluster")
    wait_for_advice(new, "no member has responded", "the same peer_secret")
    new.stop()
    new.file.write_text(new.file.read_text().replace("a typo", "a secret"))
    new.start()
    cluster.wait_until_replicated()
    eventually(lambda: "usable node(s)" not in str(first.get("/conditions")))
    assert_recovers(cluster, new)


def test_drained_node_can_be_removed(cluster: KvCluster) -> None:
    first = cluster.nodes[1]
    assert_recovers(cluster, first)
    first.post("/cluster/replicas", {"replicas": 2})
    first.post("/cluster/nodes/3/drain", {})
    wait_for_advice(first, "has been drained", "Remove it with `fastcore kv remove` and stop it")
    assert kv(first, "remove", "3") == 0
    cluster.nodes.pop(3).stop()
    assert_recovers(cluster, first)

"""The default number of workers follows the cgroup's CPU quota."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from fastcore_client._shared.cgroups import available_cpus
from tests.support.limited_service import LimitedService
from tests.support.namespaces import UNSHARE, require_namespaces
from tests.support.processes import children, kill_tree
from tests.support.waiting import eventually
from tests.tasks.support.worker_process import APP

pytestmark = [pytest.mark.full, pytest.mark.skipif(available_cpus().usable < 2, reason="needs two CPUs")]


class Quota(NamedTuple):
    """A quota of one CPU."""

    prefix: list[str]
    file: Path


@pytest.fixture(params=["v2-simulated", "v1"])
def quota(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Quota]:
    if request.param == "v2-simulated":
        require_namespaces()
        (group := tmp_path / "cgroup").mkdir()
        (group / "cpu.max").write_text("100000 100000\n")
        script = 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'
        yield Quota([*(word for word in UNSHARE if word != "--net"), "sh", "-c", script, str(group)], group / "cpu.max")
        return
    group = Path(f"/sys/fs/cgroup/cpu/fastcore-test-{os.getpid()}")
    if not os.access(group.with_name("cpu.cfs_quota_us"), os.W_OK):
        pytest.skip("needs a writable cgroup v1 cpu controller")
    (leaf := group / "leaf").mkdir(parents=True)
    try:
        (group / "cpu.cfs_quota_us").write_text("100000")
        yield Quota(["sh", "-c", 'echo $$ > "$0"/cgroup.procs && exec "$@"', str(leaf)], group / "cpu.cfs_quota_us")
    finally:
        eventually(lambda: not (leaf / "tasks").read_text(), "the cgroup is empty")
        leaf.rmdir()
        group.rmdir()


@pytest.mark.parametrize("name", ["gateway", "realtime"])
def test_automatic_worker_count_follows_the_cpu_quota_at_start_and_reload(
    quota: Quota, tmp_path: Path, name: str
) -> None:
    with contextlib.ExitStack() as stack:
        service = LimitedService(name, tmp_path, "workers: auto\n", quota.prefix)
        stack.callback(service.kill)
        first = service.worker
        assert "CPUs 1 (cgroup quota" in service.limits_line()
        assert "workers 1 (one per CPU" in service.limits_line()
        quota.file.write_text("150000")
        service.process.send_signal(signal.SIGHUP)
        service.wait_log("workers 2 (one per CPU")
        eventually(lambda: first not in service.workers() and len(service.workers()) == 2)
        assert service.ready()


def test_task_worker_starts_one_process_per_cpu_of_the_quota(quota: Quota, tmp_path: Path) -> None:
    log = tmp_path / "log"
    command = [
        sys.executable,
        "-m",
        "fastcore_services.cli.main",
        "worker",
        APP,
        "--broker",
        f"unix://{tmp_path}/absent",
    ]
    with log.open("w") as output, subprocess.Popen([*quota.prefix, *command], stderr=output) as worker:
        try:
            eventually(lambda: "absent" in log.read_text(), "a child has tried to reach the broker")
            assert len(children(worker.pid)) == 2, "a template and one child"
            eventually(lambda: "worker limits: CPUs 1 (cgroup quota" in log.read_text())
        finally:
            kill_tree(worker.pid)

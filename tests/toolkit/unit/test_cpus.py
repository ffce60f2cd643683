"""Finding the CPU quota in the layouts of hosts and containers."""

import os
from pathlib import Path

import pytest

from fastcore_client._shared.cgroups import available_cpus, memory_limit

AFFINITY = len(os.sched_getaffinity(0))
V2 = "30 20 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n"
V1 = "31 20 0:27 {} /cg/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n32 20 0:28 / /cg/set rw - cgroup cgroup rw,cpuset\n"
ONE = "100000 100000\n"

pytestmark = pytest.mark.skipif(AFFINITY < 2, reason="needs two CPUs")


def usable(root: Path, cgroup: str | None, mountinfo: str | None, files: dict[str, str]) -> int:
    for name, text in {"proc/self/cgroup": cgroup, "proc/self/mountinfo": mountinfo, **files}.items():
        if text is not None:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
    cpus = available_cpus(root)
    assert cpus.affinity == AFFINITY
    return cpus.usable


def v1_quota(directory: str) -> dict[str, str]:
    return {f"{directory}/cpu.cfs_quota_us": "200000\n", f"{directory}/cpu.cfs_period_us": "200000\n"}


LAYOUTS = {
    "v2-namespace": ("0::/\n", V2, {"sys/fs/cgroup/cpu.max": ONE}),
    "v2-host": ("0::/a/b:c\n", V2, {"sys/fs/cgroup/a/b:c/cpu.max": ONE}),
    "v2-ancestor": ("0::/a/b\n", V2, {"sys/fs/cgroup/a/cpu.max": ONE, "sys/fs/cgroup/a/b/cpu.max": "800000 100000"}),
    "v2-escaped-mount": ("0::/a\n", V2.replace("/sys/fs/cgroup", r"/my\040cg"), {"my cg/a/cpu.max": ONE}),
    "v1-host": ("3:cpuset:/\n2:cpu,cpuacct:/a\n0::/\n", V1.format("/"), v1_quota("cg/cpu,cpuacct/a")),
    "v1-no-namespace": ("2:cpu,cpuacct:/pod/a/b\n", V1.format("/pod/a"), v1_quota("cg/cpu,cpuacct/b")),
    "v1-ancestor": ("2:cpu,cpuacct:/a/b\n", V1.format("/"), v1_quota("cg/cpu,cpuacct/a")),
    "tmpfs-over-v1": ("2:cpu,cpuacct:/a\n", V1.format("/"), {"sys/fs/cgroup/cpu.max": ONE}),
    "no-proc": (None, None, {"sys/fs/cgroup/cpu.max": ONE}),
    "malformed-proc": (f"\n:\n0::/{'x' * 9000}\n0::/a", f"\n - cgroup2 \n{V2}", {"sys/fs/cgroup/a/cpu.max": ONE}),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_cpu_quota_is_read_from_cgroup_files(tmp_path: Path, layout: str) -> None:
    assert usable(tmp_path, *LAYOUTS[layout]) == 1


def test_quotas_of_other_cgroups_and_controllers_are_ignored(tmp_path: Path) -> None:
    files = v1_quota("cg/cpu,cpuacct") | v1_quota("cg/set/pod2") | {"sys/fs/cgroup/other/cpu.max": ONE}
    assert usable(tmp_path, "3:cpuset:/other\n2:cpu,cpuacct:/pod2\n0::/\n", V1.format("/pod") + V2, files) == AFFINITY


@pytest.mark.parametrize(("text", "expected"), [("1000 100000", 1), ("100001 100000", 2), ("50000", 1), ("5 0", 1)])
def test_fractional_cpu_quota_is_rounded_up(tmp_path: Path, text: str, expected: int) -> None:
    assert usable(tmp_path, "0::/\n", V2, {"sys/fs/cgroup/cpu.max": text}) == expected


@pytest.mark.parametrize("text", ["max 100000", "-1", "", "0 0", "1x 1", f"{'9' * 30} 1"])
def test_cpu_count_follows_affinity_mask_unless_a_valid_quota_is_lower(tmp_path: Path, text: str) -> None:
    assert usable(tmp_path, "0::/\n", V2, {"sys/fs/cgroup/cpu.max": text}) == AFFINITY


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"a/b/memory.max": "max", "a/memory.max": "4096", "memory.max": "8192"}, 4096),
        ({"memory/a/memory.limit_in_bytes": "4096", "memory/memory.limit_in_bytes": "9223372036854771712"}, 4096),
        ({"a/b/memory.max": "max", "other/memory.max": "4096"}, 0),
    ],
)
def test_memory_limit_is_the_lowest_of_the_cgroup_and_its_ancestors(
    tmp_path: Path, files: dict[str, str], expected: int
) -> None:
    usable(tmp_path, "4:memory:/a\n0::/a/b\n", V2, {f"sys/fs/cgroup/{name}": text for name, text in files.items()})
    assert memory_limit(tmp_path) == expected

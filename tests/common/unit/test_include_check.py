"""The check of `make lint` for includes that point up or sideways in the C code."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT


def check(root: Path, source: str, header: str, line: str = "") -> subprocess.CompletedProcess[str]:
    for name in (source, header):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / header).touch()
    (root / source).write_text(line or f'#include "{header}"')
    return subprocess.run([sys.executable, ROOT / "tools/check-includes", root], capture_output=True, text=True)


@pytest.mark.parametrize(
    ("source", "header"),
    [
        ("kv/core/a.c", "kv/features/monitor.h"),
        ("kv/core/a.h", "kv/topology/cluster/peers.h"),
        ("kv/core/a.c", "kv/assembly.h"),
        ("kv/keyspace/a.c", "kv/commands/rows.h"),
        ("kv/topology/cluster/a.c", "kv/topology/replicated/forward.h"),
        ("kv/topology/sharded/a.c", "kv/topology/replicated/forward.h"),
        ("kv/topology/sharded/a.c", "kv/features/acl/acl.h"),
        ("kv/features/monitor.c", "kv/topology/cluster/peers.h"),
        ("kv/features/monitor.c", "kv/features/slowlog.h"),
        ("kv/features/scripting/a.c", "kv/features/acl/acl.h"),
        ("kv/unlisted/a.c", "kv/features/acl/acl.h"),
        ("proxy/cache/a.c", "proxy/auth/auth.h"),
        ("proxy/new_policy/a.c", "proxy/cache/cache.h"),
        ("proxy/exchange/a.c", "proxy/limits/limits.h"),
        ("proxy/auth/a.c", "proxy/pipeline.h"),
    ],
)
def test_an_include_that_points_up_or_sideways_is_rejected(tmp_path: Path, source: str, header: str) -> None:
    result = check(tmp_path, source, header)
    assert result.returncode == 1
    assert result.stdout.startswith(f"{tmp_path / source}:1: ")


@pytest.mark.parametrize(
    "line",
    ['#include "../features/monitor.h"', '#include "../kv/features/monitor.h"', "# include <kv/features/monitor.h>"],
)
def test_another_spelling_of_the_include_is_rejected_too(tmp_path: Path, line: str) -> None:
    result = check(tmp_path, "kv/core/a.c", "kv/features/monitor.h", line)
    assert "kv/core must not include kv/features/monitor" in result.stdout


@pytest.mark.parametrize(
    ("source", "header"),
    [
        ("kv/features/monitor.c", "kv/features/monitor.h"),
        ("kv/features/acl/a.c", "kv/keyspace/dict.h"),
        ("kv/admin/config/a.c", "kv/features/acl/acl.h"),
        ("proxy/pipeline.c", "proxy/auth/auth.h"),
        ("proxy/cache/a.c", "proxy/exchange/exchange.h"),
    ],
)
def test_an_include_that_points_down_is_accepted(tmp_path: Path, source: str, header: str) -> None:
    result = check(tmp_path, source, header)
    assert (result.returncode, result.stdout) == (0, "")


def test_a_declaration_of_another_parts_feature_is_rejected(tmp_path: Path) -> None:
    result = check(tmp_path, "kv/core/a.c", "kv/features/monitor.c", "extern feature kvs_monitor_feature;")
    assert "kv/core must not declare kvs_monitor_feature" in result.stdout

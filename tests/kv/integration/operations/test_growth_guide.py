"""Runs the guide docs/kv/grow.md."""

import contextlib
import subprocess
from pathlib import Path

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial

pytestmark = pytest.mark.full


def fastcore_with(ports: list[int]) -> str:
    """Return a command like `fastcore` that gives a new node `ports` instead of the default ones."""
    imports = "from fastcore_services.cli.main import main; from fastcore_services.cli.kv import setup"
    return f"python -c '{imports}; setup.PORTS = {tuple(ports)}; raise SystemExit(main())'"


def responds(port: int, path: str) -> bool:
    return subprocess.run(["curl", "-sf", f"127.0.0.1:{port}{path}"], capture_output=True).returncode == 0


def test_key_of_a_standalone_node_ends_up_in_the_sharded_cluster(tmp_path: Path) -> None:
    old = KvProcess(tmp_path, data=tmp_path / "data")
    with old.client() as client:
        client.set("first", "value")
    old.stop()
    one, two, three, shards = (free_ports(3) for _ in range(4))
    replacements = {}
    for written, port in zip((6380, 6381, 6382, 7380, 7381, 7382), (*one, *shards), strict=True):
        # The character after a port keeps a later replacement from matching the start of an earlier one's result.
        for end in ('"', " ", "\n"):
            replacements |= {f":{written}{end}": f":{port}{end}", f" {written}{end}": f" {port}{end}"}
    replacements["fastcore kv convert"] = f"{fastcore_with(one)} kv convert"
    for name, ports in (("two", two), ("three", three)):
        arguments = f"kv join 127.0.0.1:{one[2]} --secrets one --dir {name}"
        replacements[f"fastcore {arguments}"] = f"{fastcore_with(ports)} {arguments}"
    environment = {"XDG_CACHE_HOME": str(tmp_path), "FASTCORE_KV_TIMEOUTS_STALL": "10s"}
    tutorial = Tutorial("docs/kv/grow.md", tmp_path, replacements, environment)

    def has_three_replicas() -> bool:
        return responds(three[1], "/readyz") and main(["kv", "status", "-c", str(tmp_path / "one/kv.yaml")]) == 0

    def has_first_key() -> bool:
        with contextlib.suppress(redis.RedisError), redis.Redis(port=shards[0]) as client:
            return bool(client.get("first") == b"value")
        return False

    assert len(tutorial.commands()) == 12
    tutorial.run(
        {
            "fastcore kv -c one": lambda: responds(one[1], "/readyz"),
            "fastcore kv -c two": lambda: responds(two[1], "/readyz"),
            "fastcore kv -c three": has_three_replicas,
            "fastcore kv -c shards": lambda: responds(shards[1], "/livez"),
            "fastcore kv import": has_first_key,
        }
    )
    [log] = tmp_path.glob("fastcore-kv-import-*.log")
    assert "the import is complete" in log.read_text()

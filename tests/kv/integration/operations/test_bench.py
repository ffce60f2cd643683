"""`fastcore kv bench` against a standalone node, a cluster that loses its leader, and an unreachable server."""

import json
import threading
from pathlib import Path

import pytest

from fastcore._internal import respload
from fastcore_services.cli.main import main
from fastcore_services.common.process.exits import FAILED, OK, UNAVAILABLE, USAGE
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually


def test_bench_reports_throughput_errors_and_missing_keys(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    # With `write: memory`, the result does not depend on the speed of the disk.
    kv = KvProcess(tmp_path, "password: secret\nlimits: {memory: 10MB}\nwrite: memory\n")
    command = ["kv", "bench", "--port", str(kv.port), "--clients", "8", "--keys", "100"]
    command += ["--warmup", "0.05", "--seconds", "0.95"]  # Longer than a pause of the process.
    password = tmp_path / "password"
    password.write_text("secret\n")
    try:
        assert main([*command, "--json"]) == UNAVAILABLE
        assert "NOAUTH" in capsys.readouterr().err
        command += ["--password-file", str(password)]

        assert main([*command, "--json", "--pipeline", "4", "--ratio", "3:1", "--value", "20000"]) == OK
        report = json.loads(capsys.readouterr().out)
        reads, writes = report["reads"]["completed"], report["writes"]["completed"]
        assert report["rate"] == pytest.approx((reads + writes) / report["seconds"])
        assert reads + writes > 100 and 0.6 < reads / (reads + writes) < 0.9
        assert (
            report["cpu_seconds"] > 0
            and report["connections"] == 8
            and not report["reads"]["missing"]
            and not report["failed"]
        )
        with kv.client(password="secret") as client:
            assert client.dbsize() == 100 and client.strlen("key:000000000099") == 20000

            assert main([*command, "--ratio", "0:1", "--value", "1000000"]) == FAILED
            assert "(OOM: " in capsys.readouterr().out
            client.flushall()
            assert main([*command, "--ratio", "1:0", "--no-fill"]) == OK
            assert " reads found no key" in capsys.readouterr().out
    finally:
        kv.stop()


@pytest.mark.full
def test_bench_continues_after_the_leader_stops(tmp_path: Path) -> None:
    """In cluster mode the load generator follows MOVED redirects. Otherwise it counts them as errors."""
    cluster = KvCluster(tmp_path)
    try:
        leader, follower = cluster.leader(), cluster.followers()[0]
        without_redirects = respload.run("127.0.0.1", follower.port, keys=10, duration=0.1, fill=False)
        assert without_redirects["errors"].keys() == {"MOVED"} and not without_redirects["rate"]

        seen: list[int] = []

        def stop_leader_under_load() -> None:
            eventually(lambda: seen, "load")
            leader.stop()

        stopping = threading.Thread(target=stop_leader_under_load)
        stopping.start()
        report = respload.run(
            "127.0.0.1",
            follower.port,
            cluster=True,
            clients=8,
            keys=100,
            duration=3,
            progress=lambda *now: seen.append(now[2]),
        )
        stopping.join(SECONDS)
        assert report["redirected"] and report["connections"] > 8
        assert report["reads"]["completed"] + report["writes"]["completed"] > seen[0] + 100
    finally:
        cluster.stop()


def test_bench_fails_on_unreachable_server_or_invalid_options(capsys: pytest.CaptureFixture[str]) -> None:
    port = str(free_ports(1)[0])
    assert main(["kv", "bench", "--port", port]) == UNAVAILABLE
    assert f"cannot reach 127.0.0.1:{port}" in capsys.readouterr().err
    assert main(["kv", "bench", "--port", port, "--pipeline", "0"]) == USAGE
    with pytest.raises(SystemExit):
        main(["kv", "bench", "--ratio", "often"])
    assert "such as 9:1" in capsys.readouterr().err

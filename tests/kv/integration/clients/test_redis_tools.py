"""Unmodified redis-cli, redis-benchmark and Node.js clients work with a standalone node."""

import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.kv.support.process import KvProcess
from tests.kv.support.redis_programs import run
from tests.support import node
from tests.support.waiting import SECONDS


@pytest.fixture(scope="module", params=["flushed", "memory"])
def kv(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), f"write: {request.param}\n")
    yield process
    process.stop()


def test_redis_cli_works_in_pipe_scan_bigkeys_and_eval_modes(kv: KvProcess) -> None:
    def cli(*arguments: str, stdin: str | None = None) -> str:
        return run("redis-cli", kv.port, *arguments, stdin=stdin)

    assert cli("flushall") == "OK\n"
    assert cli("-3", "config", "get", "port") == f"port {kv.port}\n"
    assert "aof_enabled" in cli("info")
    assert "errors: 0, replies: 1000" in cli("--pipe", stdin="".join(f"SET key:{n} {n}\r\n" for n in range(1000)))
    assert len(set(cli("--scan", "--pattern", "key:*").split())) == 1000
    assert "1000 strings with 2890 bytes" in cli("--bigkeys")
    assert cli("--eval", "/dev/stdin", "key:7", ",", "1", stdin="return redis.call('GET', KEYS[1]) + ARGV[1]") == "8\n"
    assert cli(stdin="MULTI\nGET key:7\nEXEC\n") == "OK\nQUEUED\n7\n"


def test_redis_cli_statistics_modes_find_their_fields(kv: KvProcess) -> None:
    command = ["redis-cli", "-p", str(kv.port)]
    with subprocess.Popen(["stdbuf", "-oL", *command, "--stat"], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        row = [process.stdout.readline() for _ in range(3)][-1]
        process.kill()
    assert re.match(r"\d+ +[\d.]+[BKM] +\d+ +0 +\d+ \(\+0\) +\d+ *$", row), row
    for mode in (["--memkeys"], ["--latency", "--raw", "-i", "0.1"]):
        assert subprocess.run([*command, *mode], capture_output=True, timeout=SECONDS, check=True).stdout


def test_redis_cli_help_shows_command_arguments(kv: KvProcess) -> None:
    """redis-cli builds its help from the server's reply to COMMAND DOCS."""
    assert "GETRANGE key start end" in run("redis-cli", kv.port, "help", "getrange")


def test_default_redis_benchmark_suite_runs_without_errors(kv: KvProcess) -> None:
    output = run("redis-benchmark", kv.port, "-n", "200", "-c", "5", "-P", "4", "-q")
    assert "rror" not in output and output.count(" requests per second") == 20, output


@pytest.mark.parametrize("library", ["ioredis", "node-redis"])
def test_nodejs_clients_work_with_a_standalone_node(kv: KvProcess, library: str) -> None:
    with kv.client() as client:
        client.flushall()
    command = node.command("redis_clients.js", library, "single", str(kv.port))
    done = subprocess.run(command, env=node.environment(), capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stderr

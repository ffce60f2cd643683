"""The limits that a node derives from its environment are exported, logged, and named when they are reached."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore_services.common.runtime.progress import readable_bytes
from tests.kv.support.process import KvProcess
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually

MB = 1 << 20
VALUE = "x" * 100_000


class LimitedProcess(KvProcess):
    def __init__(self, directory: Path, option: str, settings: str = ""):
        self._option = option
        super().__init__(directory, settings)

    def command_line(self) -> list[str]:
        if ASAN:
            pytest.skip("ASan needs terabytes of address space")
        return ["prlimit", self._option, "--core=0", *super().command_line()]


@contextlib.contextmanager
def running(node: KvProcess) -> Iterator[KvProcess]:
    try:
        yield node
    finally:
        node.kill()


def metric(node: KvProcess, name: str) -> float:
    return float(node.get("/metrics").split(f"\nfastcore_kv_{name} ")[1].split()[0])


def problems(node: KvProcess) -> str:
    return " ".join(f"{found['summary']} {found['advice']}" for found in node.get("/conditions"))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("option", "origin"), [(f"--data={400 * MB}", "ulimit -d"), (f"--as={900 * MB}", "ulimit -v")], ids=["data", "as"]
)
def test_memory_limit_from_a_resource_limit_is_reported_before_and_when_it_is_reached(
    tmp_path: Path, option: str, origin: str
) -> None:
    with running(LimitedProcess(tmp_path, option, "write: memory\n")) as node, node.client() as client:
        limit = metric(node, "key_bytes_max")
        named = f"{readable_bytes(limit)}.*{origin}"
        named_in_error = f"{int(limit) // MB}MB.*{origin}"
        assert limit > 0 and 0 < metric(node, "output_bytes_max") < limit
        node.wait_for_line(f"keys may use {named}")
        assert not problems(node)

        for number in range(int(0.92 * limit / len(VALUE))):
            client.set(str(number), VALUE)
        assert re.search(f"Keys take 9.% .*{named}", problems(node))

        with pytest.raises(redis.OutOfMemoryError, match=f"command not allowed when used memory > {named_in_error}"):
            for number in range(int(0.2 * limit / len(VALUE))):
                client.set(f"more {number}", VALUE)
        with pytest.raises(redis.ResponseError, match=named_in_error):
            client.pipeline().set("new", VALUE).execute()
        with pytest.raises(redis.ResponseError, match=named_in_error):
            client.eval("return redis.call('set', 'new', 1)", 0)
        with pytest.raises(redis.OutOfMemoryError, match=named_in_error):
            client.set("large", "x" * 5 * MB)
        assert re.search(f"Keys take 100% .*{named}", problems(node))
        assert metric(node, "memory_refusals_total") >= 3
        node.wait_for_line(f"refused for lack of memory.*{named}")

        client.flushall()
        assert client.set("new", VALUE) and not problems(node)
        assert node.log_text().count("refused for lack of memory") == 1


def test_exported_memory_limit_follows_the_settings(tmp_path: Path) -> None:
    with running(KvProcess(tmp_path)) as node, node.client() as client:
        capacity = metric(node, "key_bytes_max")
        client.config_set("maxmemory", 1 << 50)
        assert metric(node, "key_bytes_max") == capacity > 0
        client.config_set("maxmemory-policy", "volatile-lru")
        assert metric(node, "key_bytes_max") < capacity
        client.config_set("maxmemory", MB)
        assert metric(node, "key_bytes_max") == MB
        with pytest.raises(redis.OutOfMemoryError, match=r"used memory > 'maxmemory'\.$"):
            for number in range(20):
                client.set(str(number), VALUE)
        assert "limits.memory" in problems(node)


def test_client_limit_from_the_open_file_limit_is_reported(tmp_path: Path) -> None:
    with running(LimitedProcess(tmp_path, "--nofile=256")) as node, contextlib.ExitStack() as stack:
        limit = int(metric(node, "clients_max"))
        assert 0 < limit < 256
        # redis-py recognizes this error by its whole text, so only the log and the diagnostics name the origin.
        with pytest.raises(redis.ConnectionError):
            for _ in range(limit + 1):
                stack.enter_context(node.client()).ping()
        assert re.search(f"limit of {limit}.*ulimit -Hn", problems(node))
        node.wait_for_line(f"connections are refused.*{limit}.*ulimit -Hn")


@pytest.mark.full
def test_snapshot_whose_copies_of_changed_keys_do_not_fit_is_repeated_later(tmp_path: Path) -> None:
    """A small write to a large value makes a running snapshot copy all of it."""
    with running(LimitedProcess(tmp_path, f"--data={400 * MB}")) as node, node.client() as client:
        keys = [str(number) for number in range(int(0.8 * metric(node, "key_bytes_max") / (8 * MB)))]
        for key in keys:
            client.setrange(key, 8 * MB - 1, "x")
        lengths = [8 * MB]

        def change_all_keys_during_a_snapshot() -> bool:
            with contextlib.suppress(redis.ResponseError):  # One may be running already.
                client.bgsave()
            with client.pipeline(transaction=False) as pipeline:
                for key in keys:
                    pipeline.append(key, "x")
                lengths.append(lengths[-1] + 1)
                assert set(pipeline.execute()) == {lengths[-1]}
            return "last snapshot failed" in problems(node)

        eventually(change_all_keys_during_a_snapshot, "a snapshot to fail", 60)
        eventually(lambda: "last snapshot failed" not in problems(node), "the snapshot to be repeated", 90)
        assert "out of memory" not in node.log_text()
        node.kill()
        node.start()
        assert {client.strlen(key) for key in keys} == {lengths[-1]}

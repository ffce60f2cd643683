"""Brokers of jobs to measure, each with its data in a folder of its own on a real disk."""

from collections.abc import Mapping
from pathlib import Path

from perf.support.loadlib import SOURCES, Service, fastcore_command, free_port, version


def fastcore(folder: Path) -> Service:
    """As its users run it: each answer is sent after fdatasync."""
    port, control = free_port(), free_port()
    command = [
        *fastcore_command(), "tasks", "--data", str(folder / "fastcore"),
        "--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}",
    ]  # fmt: skip
    return Service("fastcore", command, port, environ=SOURCES)


def beanstalkd(folder: Path, *, synced: bool = True) -> Service:
    """With its log. synced: `-f 0`, an fsync for each write; otherwise none ever."""
    port = free_port()
    data = folder / "beanstalkd"
    data.mkdir(exist_ok=True)
    sync = ["-f", "0"] if synced else ["-F"]
    return Service("beanstalkd", ["beanstalkd", "-l", "127.0.0.1", "-p", str(port), "-b", str(data), *sync], port)


def redis(folder: Path, *, synced: bool = False) -> Service:
    """synced: each write is on the disk before its answer; otherwise it keeps nothing, which is the fastest it can."""
    port = free_port()
    keeps = ["--appendonly", "yes", "--appendfsync", "always"] if synced else ["--appendonly", "no"]
    command = [
        "redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder),
        "--save", "", *keeps,
    ]  # fmt: skip
    return Service("redis", command, port)


def versions() -> Mapping[str, str]:
    return {"beanstalkd": version("beanstalkd", "-v"), "redis": version("redis-server", "--version")}

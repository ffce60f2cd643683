"""Command lines of the job brokers under test, which store their data on a real disk."""

from collections.abc import Mapping
from pathlib import Path

from perf.support.loadlib import SOURCES, Service, fastcore_command, free_port, version


def fastcore(directory: Path, *, store: str | None = None) -> Service:
    """Configure the fastcore broker with its defaults, which sync before each reply. `store` is a PostgreSQL URL."""
    port = free_port()
    control = free_port()
    command = [
        *fastcore_command(), "tasks", *(["--store", store] if store else ["--data", str(directory / "fastcore")]),
        "--listen", f"127.0.0.1:{port}", "--control", f"127.0.0.1:{control}",
    ]  # fmt: skip
    return Service("fastcore", command, port, environ=SOURCES)


def beanstalkd(directory: Path, *, synced: bool = True) -> Service:
    """Configure beanstalkd with a binlog, which is synced on every write if `synced` and otherwise never."""
    port = free_port()
    data = directory / "beanstalkd"
    data.mkdir(exist_ok=True)
    sync = ["-f", "0"] if synced else ["-F"]
    return Service("beanstalkd", ["beanstalkd", "-l", "127.0.0.1", "-p", str(port), "-b", str(data), *sync], port)


def redis(directory: Path, *, synced: bool = False) -> Service:
    """Configure Redis with `appendfsync always` if `synced`, and otherwise without persistence."""
    port = free_port()
    persistence = ["--appendonly", "yes", "--appendfsync", "always"] if synced else ["--appendonly", "no"]
    command = [
        "redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory),
        "--save", "", *persistence,
    ]  # fmt: skip
    return Service("redis", command, port)


def versions() -> Mapping[str, str]:
    return {"beanstalkd": version("beanstalkd", "-v"), "redis": version("redis-server", "--version")}

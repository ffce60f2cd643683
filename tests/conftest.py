"""Settings and safeguards for the whole suite. docs/testing.md describes the tiers and the directory layout."""

import gc
import logging
import os
import shutil
import signal
import sys
import threading
from collections.abc import Generator, Iterator

import pytest
from gevent.hub import Hub
from hypothesis import HealthCheck, settings

from tests.support import processes
from tests.support.fork_server import FORK_SERVERS
from tests.support.short_runs import runs

# Test classes inherit from the contracts, whose failed assertions should show their values too.
pytest.register_assert_rewrite("tests.support.contracts")

# Only `make test-peers` and `make test-containers`, which name these directories, run their tests.
collect_ignore_glob = ["*/peers", "*/containers"]

pytest_plugins = ["tests.support.chaos_report", "tests.support.slowest_files"]

settings.register_profile(
    "fastcore",
    derandomize="FASTCORE_SEED" not in os.environ,
    deadline=None,
    max_examples=runs(100),
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("fastcore")


def pytest_configure() -> None:
    # Servers and workers that tests start import their applications from tests.support.
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(processes.ROOT)]))
    # Tests search logs for messages that JSON would escape. test_process_log.py covers the default format.
    os.environ["FASTCORE_LOG_FORMAT"] = "console"
    # pydantic would search every installed package for plugins in each process that a test starts.
    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "1"
    # Debian puts nginx, pgbouncer and tc in directories that only root has on its PATH.
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    FORK_SERVERS.is_enabled = True

    # A shell ignores SIGINT and SIGQUIT in background jobs, and nohup ignores SIGHUP. Child processes would inherit that
    # and disregard the signals that tests send. Unlike SIG_IGN, a handler is reset to the default action by exec.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGQUIT, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def pytest_unconfigure() -> None:
    FORK_SERVERS.close()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the collected tests from garbage collection, which would otherwise pause every test that triggers it."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests that belong to `make test-full` by their directory or as `sampled`, and sort the modules.

    The short unit modules come last, so that parallel workers finish at about the same time.
    """
    sampled: set[str] = set()
    for item in items:
        test = item.nodeid.partition("[")[0]
        if item.path.parent.name in ("chaos", "packaging") or test in sampled:
            item.add_marker(pytest.mark.full)
        elif item.get_closest_marker("sampled") and not item.get_closest_marker("full"):
            sampled.add(test)
    items.sort(key=lambda item: "unit" in item.path.parts[-3:-1])


@pytest.fixture(scope="module")
def remove_module_directories(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[None]:
    """Remove a module's temporary directories if its tests passed. The stores' logs would add up to 13 GB in one run."""
    base = tmp_path_factory.getbasetemp()
    before = set(base.iterdir())
    failures = request.session.testsfailed
    yield
    # The packaging tests share their directories for the whole session.
    if request.session.testsfailed == failures and request.path.parent.name != "packaging":
        for directory in set(base.iterdir()) - before:
            shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="module", autouse=True)
def collect_garbage() -> Iterator[None]:
    """Report a module's unclosed files and sockets at its end. Their warnings would otherwise fail an unrelated test."""
    yield
    gc.collect()


@pytest.fixture(scope="module", autouse=True)
def no_process_outlives_its_module(remove_module_directories: None) -> Iterator[None]:
    """Kill and report processes that a test module left running, so that they cannot disturb later tests."""

    def started() -> set[int]:
        servers = FORK_SERVERS.pids()
        return processes.children(os.getpid()).union(*map(processes.children, servers)) - servers

    before = started()
    yield
    left = {pid: processes.command_line(pid) for pid in started() - before}
    # A zombie has no command line. multiprocessing keeps its resource tracker until the interpreter exits.
    running = {pid: command for pid, command in left.items() if command and "resource_tracker" not in command}
    for pid in running:
        processes.kill_tree(pid)
    assert not running, f"the module left processes running: {running}"


@pytest.fixture(scope="module", autouse=True)
def restore_logging() -> Iterator[None]:
    """Undo the process-wide logging set-up of commands that a module has run inside the pytest process."""
    hooks = (sys.excepthook, threading.excepthook, Hub.print_exception)
    level = logging.root.level
    yield
    sys.excepthook, threading.excepthook, Hub.print_exception = hooks
    logging.root.setLevel(level)
    logging.captureWarnings(False)

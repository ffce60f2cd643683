"""The directory through which workers receive a configuration, and its compiled form."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.runtime import file_watch
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.restart_required import changes_needing_new_workers
from fastcore_services.gateway.reload import operations
from fastcore_services.gateway.reload.compiled import Compiled, compile_text, no_yield
from fastcore_services.gateway.reload.shared_directory import KEPT, SharedDirectory
from fastcore_services.gateway.store.instances import Report
from tests.support.forks import run_in_child

TEXT = """\
control_token: secret
upstreams: {u: {targets: ["127.0.0.1:1"]}}
routes:
  - {name: a, path: /a, upstream: u, methods: [GET, POST], cors: {origins: ["https://a.test"]}}
  - {path: /b, upstream: u}
"""


@pytest.fixture
def shared(tmp_path: Path) -> SharedDirectory:
    (tmp_path / "shared").mkdir(mode=0o700)
    return SharedDirectory(tmp_path / "shared")


def compiled(more: str = "") -> Compiled:
    return compile_text(TEXT + more, "g.yaml")


def settings(text: str) -> Gateway:
    return compile_text(text, "g.yaml").settings({}, no_yield)[0]


def test_directory_tracks_current_configuration_and_drops_oldest(shared: SharedDirectory) -> None:
    assert shared.current() is None
    first = shared.activate(compiled(), source="start")
    assert (first.number, shared.current()) == (1, first)
    assert shared.activate(compiled(), source="reload") == first
    edits = [compiled(f"  - {{path: /c{number}, upstream: u}}\n") for number in range(KEPT - 1)]
    entries = [shared.activate(each, source="file") for each in (*edits, compiled())]
    assert shared.entries() == entries
    assert entries[-1].digest == first.digest != entries[0].digest
    assert shared.load(2).text.endswith("/c0, upstream: u}\n")
    with pytest.raises(KeyError):
        shared.load(1)
    assert SharedDirectory(shared.path).entries() == entries


def test_directory_tracks_config_version_of_live_workers_only(shared: SharedDirectory) -> None:
    shared.record_running(Report(version=3))
    assert shared.reports() == {os.getpid(): Report(version=3)}
    assert run_in_child(lambda: shared.record_running(Report(version=2))) == 0
    assert len(list(shared.path.glob("running-*"))) == 2
    assert shared.reports() == {os.getpid(): Report(version=3)}  # The exited child's record is removed.
    assert len(list(shared.path.glob("running-*"))) == 1
    shared.record_stopped()
    shared.record_stopped()
    assert shared.reports() == {}


def test_dead_worker_is_not_confused_with_a_new_process_that_reuses_its_pid(shared: SharedDirectory) -> None:
    shared.record_running(Report(version=1))
    (shared.path / f"running-{os.getpid()}").rename(shared.path / "running-1")
    shared.record_running(Report(version=2))
    assert shared.reports() == {os.getpid(): Report(version=2)}


def test_world_readable_directory_is_rejected(tmp_path: Path) -> None:
    directory = tmp_path / "open"
    directory.mkdir(mode=0o755)
    with pytest.raises(PermissionError, match="have mode 0700"):
        SharedDirectory(directory)


def test_only_one_process_at_a_time_can_hold_the_lock_for_changing_the_config(shared: SharedDirectory) -> None:
    lock = shared.lock_changes()
    read, write = os.pipe()
    pid = os.fork()
    if pid == 0:
        lock.close()  # The inherited descriptor would keep the parent's lock held.
        shared.lock_changes()
        os.write(write, b"mine")
        os._exit(0)
    os.set_blocking(read, False)
    with pytest.raises(BlockingIOError):
        os.read(read, 4)
    lock.close()
    os.set_blocking(read, True)
    assert os.read(read, 4) == b"mine"
    assert os.waitpid(pid, 0)[1] == 0


def test_config_digest_is_independent_of_hash_seed() -> None:
    """The order of a set of strings differs between processes, but workers must compute the same digest."""
    code = (
        "import sys; from fastcore_services.gateway.reload.compiled import compile_text;"
        "c = compile_text(sys.stdin.read(), 'g.yaml'); print(c.digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", code],
            input=TEXT,
            capture_output=True,
            text=True,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": str(seed)},
        ).stdout
        for seed in (1, 2, 3)
    }
    assert digests == {f"{compiled().digest}\n"}


def describe(text: str, file: str | None) -> dict[str, Any]:
    return operations.describe(operations.Launch(file, None), Compiled(text, b"", (), ""))


def test_empty_config_file_gives_the_same_settings_as_no_config_file() -> None:
    described = describe("", "g.yaml")
    assert described and described == describe("", None)


def test_config_digest_ignores_comments_but_not_values() -> None:
    assert compile_text("# a comment\n" + TEXT, "g.yaml").digest == compiled().digest
    assert compile_text(TEXT.replace("secret", "other"), "g.yaml").digest != compiled().digest


def test_unchanged_routes_reuse_their_objects_across_config_versions() -> None:
    before, known = compiled().settings({}, no_yield)
    yields: list[int] = []
    after, _ = compiled("  - {path: /c, upstream: u}\n").settings(known, lambda: yields.append(1))
    assert [new is old for new, old in zip(after.routes, before.routes, strict=False)] == [True, True]
    assert len(after.routes) == len(yields) == 3
    assert pickle.loads(pickle.dumps(after)) == after  # noqa: S301


def test_invalid_config_reports_at_most_100_errors_with_their_line_and_column() -> None:
    with pytest.raises(InvalidSettingsError, match=r"g.yaml:6:16: routes\[2\].upstream: unknown upstream 'nobody'"):
        compiled("  - {path: /c, upstream: nobody}\n")
    many = "".join(f"  - {{path: /c{n}, upstream: nobody}}\n" for n in range(150))
    with pytest.raises(InvalidSettingsError, match=r"and 50 more$"):
        compiled(many)


@pytest.mark.parametrize(
    ("more", "names"),
    [
        ("", []),
        ("rate_limits: {a: {rate: 1}}\n", []),
        ("timeouts: {connect: 1s}\n", []),
        ("timeouts: {connect: 1s, idle: 9s, drain: 5s}\n", ["timeouts.idle", "timeouts.drain"]),
        ("defaults: {limits: {body_bytes: 1MB}}\n", []),
        ("limits: {header_bytes: 16KB}\n", ["limits.header_bytes"]),
        ("access_log: /dev/null\n", []),
        ("access_log: {path: /dev/null, sample: 0.5}\n", ["access_log.sample"]),
        ("server_name: x\nworkers: 3\n", ["workers", "server_name"]),
        ("auth: {memory: 2MB}\n", ["auth.memory"]),
        ("cache: {memory: 32MB}\n", ["cache.memory"]),
    ],
)
def test_config_changes_that_require_restarting_the_workers_are_detected(more: str, names: list[str]) -> None:
    assert changes_needing_new_workers(settings(TEXT), settings(more + TEXT.replace("/b", "/other"))) == names


def test_saved_config_whose_pickle_refers_to_an_unknown_module_is_not_loaded(shared: SharedDirectory) -> None:
    # Pickle protocol 3 stores the module path without a length, so it can be replaced in place.
    saved = pickle.dumps(compiled(), 3).replace(Compiled.__module__.encode(), b"moved.module", 1)
    (shared.path / "1.settings").write_bytes(saved)
    with pytest.raises(KeyError):
        shared.load(1)


def test_showing_a_saved_config_with_an_unknown_key_is_an_error_that_names_the_key() -> None:
    with pytest.raises(InvalidSettingsError, match=r"hooks\.folder: unknown key"):
        describe(TEXT + "hooks: {folder: .}\n", "g.yaml")


def test_master_reloads_once_if_workers_ignore_a_proposal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_watch, "PROPOSAL_SECONDS_MAX", 0)
    watch = file_watch.MasterWatch({str(tmp_path): "old"}, (), propose=bool, has_proposal=lambda: True)
    assert [watch.needs_reload() for _ in range(3)] == [False, True, False]

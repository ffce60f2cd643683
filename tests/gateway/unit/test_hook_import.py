"""Checking the settings survives whatever a hook's module does when it is imported."""

import sys
from pathlib import Path

import pytest

from fastcore_services.common.process.process_directory import is_alive
from fastcore_services.gateway.config import hook_import
from tests.support.waiting import eventually


def test_hook_module_import_that_hangs_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hook_import, "IMPORT_SECONDS", 0.2)
    (tmp_path / "hanging.py").write_text("import signal\nsignal.pause()\n")
    errors = hook_import.find_import_errors(["hanging:run"], str(tmp_path))
    assert errors == {"hanging:run": "hanging:run: the import must finish within 0.2 s"}


def test_hook_module_may_print_and_start_threads_during_import(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "noisy.py").write_text(
        "import signal, threading\nthreading.Thread(target=signal.pause).start()\nprint('hi', flush=True)\nrun = print\n"
    )
    errors = hook_import.find_import_errors(["noisy:missing", "noisy:run"], str(tmp_path))
    assert errors == {"noisy:missing": "cannot load hook noisy:missing: noisy has no function missing"}
    assert "noisy" not in sys.modules and capfd.readouterr().out == ""


@pytest.mark.parametrize(("ending", "errors"), [("run = print", 0), ("os._exit(3)", 1)])
def test_checking_a_hook_module_kills_any_process_that_the_module_forks_on_import(
    tmp_path: Path, ending: str, errors: int
) -> None:
    pid_file = tmp_path / "pid"
    (tmp_path / "forking.py").write_text(
        "import os, pathlib, time\nif not (pid := os.fork()):\n    time.sleep(120)\n    os._exit(0)\n"
        f"pathlib.Path({str(pid_file)!r}).write_text(str(pid))\n{ending}\n"
    )
    found = hook_import.find_import_errors(["forking:run"], str(tmp_path))
    assert list(found.values()) == ["forking:run: the import ended the process with status 3"] * errors
    eventually(lambda: not is_alive(int(pid_file.read_text())), "the forked process has exited")

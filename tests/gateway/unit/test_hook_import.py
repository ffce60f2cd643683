"""Checking the settings survives whatever a hook's module does when it is imported."""

import sys
from pathlib import Path

import pytest

from fastcore_services.gateway import hook_import


def test_import_that_hangs_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hook_import, "IMPORT_SECONDS", 0.2)
    (tmp_path / "hanging.py").write_text("import signal\nsignal.pause()\n")
    errors = hook_import.find_import_errors(["hanging:run"], str(tmp_path))
    assert errors == {"hanging:run": "hanging:run: the import must finish within 0.2 s"}


def test_module_may_print_and_start_threads(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "noisy.py").write_text(
        "import signal, threading\nthreading.Thread(target=signal.pause).start()\nprint('hi', flush=True)\nrun = print\n"
    )
    errors = hook_import.find_import_errors(["noisy:missing", "noisy:run"], str(tmp_path))
    assert errors == {"noisy:missing": "noisy:missing: noisy has no function missing"}
    assert "noisy" not in sys.modules and capfd.readouterr().out == ""

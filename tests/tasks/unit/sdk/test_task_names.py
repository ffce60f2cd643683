"""Tasks are named after their module and function, and jobs that have only the function's name still run."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from fastcore.tasks import App, Task


def register_cleanup(app: App, module: str, **options: Any) -> Task[..., Any]:
    def cleanup() -> None: ...

    cleanup.__module__ = module
    return app.task(**options)(cleanup)


def test_functions_with_the_same_name_in_different_modules_are_different_tasks() -> None:
    app = App()
    shop, crm = register_cleanup(app, "shop.tasks"), register_cleanup(app, "crm.tasks")
    assert app.tasks == {"shop.tasks.cleanup": shop, "crm.tasks.cleanup": crm}


def test_function_name_finds_a_task_only_while_it_is_unambiguous() -> None:
    app = App()
    shop = register_cleanup(app, "shop.tasks")
    assert app.tasks["cleanup"] is shop
    register_cleanup(app, "crm.tasks")
    with pytest.raises(KeyError):
        app.tasks["cleanup"]


def test_function_name_does_not_find_a_task_that_has_an_explicit_name() -> None:
    app = App()
    register_cleanup(app, "shop.tasks", name="nightly.cleanup")
    with pytest.raises(KeyError):
        app.tasks["cleanup"]


def test_task_in_a_script_has_the_name_under_which_a_worker_imports_it(tmp_path: Path) -> None:
    script = tmp_path / "jobs.py"
    script.write_text("from fastcore.tasks import App\n@App().task\ndef add(): ...\nprint(add.name)\n")
    assert subprocess.check_output([sys.executable, script], text=True) == "jobs.add\n"

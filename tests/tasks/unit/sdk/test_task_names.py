"""Tasks are named after their module and function."""

import subprocess
import sys
from pathlib import Path
from typing import Any

from fastcore_client import App, Task


def register_cleanup(app: App, module: str) -> Task[..., Any]:
    def cleanup() -> None: ...

    cleanup.__module__ = module
    return app.task(cleanup)


def test_functions_with_the_same_name_in_different_modules_are_different_tasks() -> None:
    app = App()
    shop = register_cleanup(app, "shop.tasks")
    crm = register_cleanup(app, "crm.tasks")
    assert app.tasks == {"shop.tasks.cleanup": shop, "crm.tasks.cleanup": crm}


def test_task_in_a_script_has_the_name_under_which_a_worker_imports_it(tmp_path: Path) -> None:
    script = tmp_path / "jobs.py"
    script.write_text("from fastcore_client import App\n@App().task\ndef add(): ...\nprint(add.name)\n")
    assert subprocess.check_output([sys.executable, script], text=True) == "jobs.add\n"

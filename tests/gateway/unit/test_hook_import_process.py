"""The subprocess that checks whether hook modules can be imported."""

import subprocess
import sys

from fastcore_services.gateway.config import hook_import


def test_import_check_exits_silently_if_its_parent_dies_before_sending_the_hook_names() -> None:
    command = [sys.executable, "-c", f"from {hook_import.__name__} import main; main()"]
    result = subprocess.run(command, input=b"", capture_output=True, check=False)
    assert (result.returncode, result.stderr) == (0, b"")

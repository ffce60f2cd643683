"""Temporary directories of service processes."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import contextlib, os
from fastcore_services.common.process.process_directory import create_process_directory
os.chmod(".", 0)
with contextlib.suppress(OSError):  # Root would ignore the mode.
    os.seteuid(65534)
create_process_directory("fastcore-test-").rmdir()
"""


@pytest.mark.full
def test_temporary_directory_is_created_even_if_the_working_directory_is_inaccessible(tmp_path: Path) -> None:
    try:
        subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, env={}, check=True)
    finally:
        tmp_path.chmod(0o700)

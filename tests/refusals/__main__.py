"""Disables one access check at a time in a copy of the code, and fails if its tests still pass.

A check that no test misses is a survivor. tests/refusals/catalog.py explains how to list a check.
"""

import argparse
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.refusals import catalog, working_copy
from tests.refusals.catalog import Check
from tests.refusals.working_copy import COPY, PYTHON

LOGS = COPY.with_name("logs")
C_PROGRAMS = "build/cext/release"
C_TEST_SECONDS = 120  # As under pytest, a test that hangs has failed.


class BrokenRunError(Exception):
    """The tests gave no verdict, as when one of them does not exist."""


def is_c_test(test: str) -> bool:
    return "/" not in test


def build_c_tests(checks: list[Check]) -> None:
    programs = {f"../{C_PROGRAMS}/{test}" for check in checks for test in check.tests if is_c_test(test)}
    if programs:
        subprocess.run(["make", "--silent", "-C", "cext", "VARIANT=release", *programs], cwd=COPY, check=True)


def run(command: list[str], disabled: str, log: Path) -> int:
    environment = os.environ | {catalog.VARIABLE: disabled, "FASTCORE_SHORT": "1"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # Each of the many processes would compile our modules again.
    with log.open("a") as output:
        return subprocess.run(command, cwd=COPY, env=environment, stdout=output, stderr=output, check=False).returncode


def first_failure(tests: Iterable[str], disabled: str, log: Path) -> str | None:
    """Run `tests` without the check whose ID is `disabled`, and return the name of the first one that fails.

    Raises:
        BrokenRunError: pytest stopped for another reason than a failed test.
    """
    log.write_text("")
    for test in filter(is_c_test, tests):
        if run(["timeout", str(C_TEST_SECONDS), f"{C_PROGRAMS}/{test}"], disabled, log) != 0:
            return test
    python_tests = [test for test in tests if not is_c_test(test)]
    if not python_tests:
        return None
    status = run([str(PYTHON), "-m", "pytest", "--exitfirst", "-rf", *python_tests], disabled, log)
    if status == pytest.ExitCode.OK:
        return None
    # An error in a fixture does not count, because it shows only that the switch has broken the server.
    failed = re.search(r"^FAILED ([^\s\[]+)", log.read_text(), re.MULTILINE)
    if failed is None:
        raise BrokenRunError(f"pytest exited with {status}, but no test failed; see {log}")
    return failed[1]


def verify_unchanged_code(checks: list[Check]) -> None:
    """Exit unless the tests pass while all checks are enabled. Otherwise a failure would prove nothing."""
    tests = sorted({test for check in checks for test in check.tests})
    print(f"Running {len(tests)} tests with all checks enabled", flush=True)
    log = LOGS / "enabled.log"
    if failed := first_failure(tests, "", log):
        sys.exit(f"{failed} fails although no check is disabled; see {log}")


def is_detected(check: Check) -> bool:
    try:
        failed = first_failure(check.tests, check.id, LOGS / f"{check.id}.log")
    except BrokenRunError as error:
        print(f"BROKEN    {check.id}: {error}", flush=True)
        return False
    print(f"detected  {check.id} ({failed})" if failed else f"SURVIVED  {check.id} ({check.file})", flush=True)
    return failed is not None


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.refusals", description=__doc__)
    parser.add_argument("names", nargs="*", help="disable only the checks whose ID contains one of these, such as kv:")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="checks at a time (default: one per CPU)")
    arguments = parser.parse_args()

    checks = catalog.load()
    selected = [check for check in checks if any(name in check.id for name in arguments.names or [""])]
    if not selected:
        parser.error(f"no check has {' or '.join(arguments.names)} in its ID")

    print(f"Building {COPY}", flush=True)
    working_copy.prepare(checks)
    build_c_tests(selected)
    LOGS.mkdir(exist_ok=True)
    try:
        verify_unchanged_code(selected)
    except BrokenRunError as error:
        sys.exit(str(error))

    with ThreadPoolExecutor(arguments.jobs) as pool:
        survivors = list(pool.map(is_detected, selected)).count(False)
    print(f"{len(selected)} checks were disabled, and {survivors} survived")
    sys.exit(1 if survivors else 0)


if __name__ == "__main__":
    main()

"""Runs a function in a forked child process."""

import os
from collections.abc import Callable


def run_in_child(function: Callable[[], object]) -> int:
    """Call `function` in a forked child. Return the child's exit code, which is 0 if the function returned."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            function()
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def expect_error_in_child(function: Callable[[], object], expected: type[BaseException]) -> int:
    """Call `function` in a forked child. Return the child's exit code, which is 0 if the function raised `expected`."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            function()
        except expected:
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

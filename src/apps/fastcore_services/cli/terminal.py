"""Lends the terminal to a child's process group, as a shell does for a foreground job.

The child then gets the input, Ctrl-C and Ctrl-Z exactly as if the user had started it directly. The calling process
must block SIGTTOU, because it changes the terminal from the background.
"""

import contextlib
import os
import signal
import termios
from typing import Any

STDIN = 0


def is_controlling() -> bool:
    """Return whether standard input is this process's controlling terminal."""
    with contextlib.suppress(OSError):
        return os.tcgetpgrp(STDIN) > 0
    return False


class TerminalLoan:
    """The loan to the process group `group`, whose leader is a child of this process."""

    def __init__(self, group: int):
        self.group = group
        self._modes: list[Any] = []

    def update(self) -> None:
        """Suspend this job if the terminal has suspended the child, and give the child the foreground if we have it."""
        with contextlib.suppress(OSError, termios.error):  # The child has exited, or the terminal is closed.
            stop_report = os.waitid(os.P_PID, self.group, os.WSTOPPED | os.WNOHANG)
            # SIGSTOP does not come from the terminal. Any other stop suspends this job too, so that the shell sees it.
            if stop_report and stop_report.si_status != signal.SIGSTOP and os.tcgetpgrp(STDIN) != os.getpgrp():
                os.killpg(0, signal.SIGTSTP)  # This returns after `fg` or `bg`.
            is_foreground = os.tcgetpgrp(STDIN) == os.getpgrp()
            if is_foreground:
                self._modes = self._modes or termios.tcgetattr(STDIN)  # The first modes are restored at the end.
                os.tcsetpgrp(STDIN, self.group)
            # Resume the child after `fg`, or in the background after Ctrl-Z and `bg`.
            if is_foreground or (stop_report and stop_report.si_status == signal.SIGTSTP):
                os.killpg(self.group, signal.SIGCONT)

    def end(self) -> None:
        """Take the terminal back, and restore its modes, such as the echo that a killed debugger has left off."""
        with contextlib.suppress(OSError, termios.error):
            if os.tcgetpgrp(STDIN) == self.group:
                os.tcsetpgrp(STDIN, os.getpgrp())
                termios.tcsetattr(STDIN, termios.TCSANOW, self._modes)

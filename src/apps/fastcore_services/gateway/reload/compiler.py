"""A process beside a worker that checks settings for it: started when there is something to check, ended when there has
been nothing for a while. A worker that checked 5,000 routes by itself would let its connections wait for a second.

Run as a program it reads questions from standard input and writes answers to standard output, both pickled; it ends
with its input, that is with its worker.
"""

import contextlib
import os
import pickle
import sys
from typing import Any

import gevent
import gevent.event
import gevent.lock
from gevent import subprocess

from fastcore import logstream
from fastcore_services.common.config import masking
from fastcore_services.common.config.damage import is_empty
from fastcore_services.common.config.loader import InvalidSettingsError, describe_settings
from fastcore_services.common.runtime.helper_process import helper_command, helper_environment
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.privileged import check_unprivileged
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled, Flags, compile_text

ANSWER_SECONDS = 60.0
IDLE_SECONDS = 30.0
NICE = 19  # requests come first


class Compiler:
    """For the greenlets of one worker; questions are answered one after the other."""

    def __init__(self, file: str | None, flags: Flags | None = None):
        self._file, self._flags = file, flags
        self._process: Any = None
        self._line = gevent.lock.RLock()
        self._end: Any = None

    def compile(self, text: str) -> Compiled:
        """Raises InvalidSettingsError, and OSError when the process died or took too long."""
        made: Compiled = self._ask("compile", text)
        return made

    def check_unprivileged(self, text: str, active_text: str) -> None:
        """Raise TokenRequiredError if replacing `active_text` by `text` needs a token, and otherwise as `compile`."""
        self._ask("check_unprivileged", (text, active_text))

    def describe(self, text: str) -> dict[str, Any]:
        """What stands at each path, secrets masked, and where it comes from. Raises as `compile`."""
        found: dict[str, Any] = self._ask("describe", text)
        return found

    def stop(self) -> None:
        """Whoever still waits for an answer gets an OSError."""
        if self._end is not None:
            self._end.kill(block=False)
        if self._process is not None:
            self._process.kill()

    def _ask(self, what: str, text: Any) -> Any:
        with self._line:
            if self._end is not None:
                self._end.kill(block=False)
            try:
                with gevent.Timeout(ANSWER_SECONDS, TimeoutError(f"no answer within {ANSWER_SECONDS:g} s")):
                    answer = self._exchange((what, text, self._file, self._flags))
            except BaseException:
                self._end_process()  # half an answer may be under way
                raise
            self._end = gevent.spawn_later(IDLE_SECONDS, self._end_process)
        if isinstance(answer, InvalidSettingsError):
            raise answer
        return answer

    def _exchange(self, question: object) -> Any:
        if self._process is None or self._process.poll() is not None:
            self._process = subprocess.Popen(
                helper_command("fastcore_services.gateway.reload.compiler", *sys.path),
                env=helper_environment(),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        try:
            pickle.dump(question, self._process.stdin, PROTOCOL)
            self._process.stdin.flush()
            return pickle.load(self._process.stdout)  # noqa: S301 (our own child's)
        except EOFError:
            raise OSError("the process that checks settings died; its last words are in the log") from None

    def _end_process(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.stdin.close()
            process.stdout.close()
            process.wait()


def answer(what: str, text: Any, file: str | None, flags: Flags | None) -> object:
    try:
        if what == "check_unprivileged":
            check_unprivileged(*text)
            return None
        if what == "compile":
            return compile_text(text, file, flags)
        # The history has an empty text for a start without a config file.
        return describe_settings(load_settings(file, text="{}" if is_empty(text) else text, flags=flags))
    except InvalidSettingsError as refused:
        return refused


def main() -> None:
    # Hooks must resolve as they do in the worker. Its path is applied after our imports, which it could shadow.
    sys.path[:] = sys.argv[1:]
    masking.mask_logs()
    os.nice(NICE)
    questions, answers = sys.stdin.buffer, os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Standard output becomes a log stream, which may drop data.
    logstream.install(helper=True)
    with contextlib.suppress(EOFError, KeyboardInterrupt):
        while True:
            pickle.dump(answer(*pickle.load(questions)), answers, PROTOCOL)  # noqa: S301 (our own worker's)
            answers.flush()


if __name__ == "__main__":
    main()

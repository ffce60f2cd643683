"""Runs the commands of a tutorial in the documentation, and checks their output."""

import contextlib
import doctest
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually


def _commands(block: str) -> list[tuple[str, str]]:
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE)


class Tutorial:
    """A tutorial page. The files that it lists are created in `directory`, where its commands also run.

    Args:
        replacements: Text substitutions for the page, such as free ports instead of the default ones.
    """

    def __init__(self, page: str, directory: Path, replacements: Mapping[str, str], environment: Mapping[str, str]):
        self._text = (ROOT / page).read_text()
        for old, new in replacements.items():
            self._text = self._text.replace(old, new)
        self._directory = directory
        self._environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
            **environment,
        }
        self._sourced = ""
        for name, text in self._find(r"In `(\S+)`:\n\n```\w+\n(.*?)^```"):
            (directory / name).write_text(text)

    def _find(self, pattern: str) -> list[tuple[str, str]]:
        return re.findall(pattern, self._text, re.DOTALL | re.MULTILINE)

    def commands(self) -> list[tuple[str, str]]:
        """Return each command of the page's console blocks with its expected output."""
        return [command for title, text in self._blocks() if not title for command in _commands(text)]

    def _blocks(self) -> list[tuple[str, str]]:
        """Return the title and text of each console block and each block that has a file name as its title."""
        return self._find(r'^```(?:console|\w+ title="(\S+)")\n(.*?)^```')

    def run(self, background: Mapping[str, Callable[[], object]], expected_error: str | None = None) -> None:
        """Run all commands in order.

        Args:
            background: Maps the prefix of each long-running command to a check that it is ready.
            expected_error: The last line of the only traceback that those commands may log.
        """
        with self.running(background, expected_error):
            pass

    @contextlib.contextmanager
    def running(
        self, background: Mapping[str, Callable[[], object]], expected_error: str | None = None
    ) -> Iterator[None]:
        """Follow the page as `run` does, and keep the long-running commands running during the block.

        A block that has a title is appended to the file of that name when it is reached.
        """
        with contextlib.ExitStack() as stack:
            for title, text in self._blocks():
                if title:
                    with (self._directory / title).open("a") as file:
                        file.write(text)
                    continue
                for command, expected in _commands(text):
                    ready = next((ready for start, ready in background.items() if command.startswith(start)), None)
                    if ready is None:
                        self.check(command, expected)
                    else:
                        stack.enter_context(self._run_in_background(command, expected, expected_error))
                        eventually(ready, command, 12 * SECONDS)
            yield

    def check(self, command: str, expected: str = "") -> None:
        """Run a shell command in the tutorial's directory and check its output. A silent command must succeed."""
        shell = ["bash", "-c", self._sourced + command]
        result = subprocess.run(shell, cwd=self._directory, env=self._environment, capture_output=True, text=True)
        if command.startswith("source "):  # Each command has its own shell.
            self._sourced += f"{command}\n"
        output = result.stdout.rstrip("\n") + "\n"
        is_expected = doctest.OutputChecker().check_output(expected or "\n", output, doctest.ELLIPSIS)
        assert is_expected and (expected or result.returncode == 0), (command, output, result.stderr)

    @contextlib.contextmanager
    def _run_in_background(self, command: str, expected: str, expected_error: str | None) -> Iterator[None]:
        """Run `command` in the background during the block. Then wait for its expected output and stop it."""
        log = self._directory / (re.sub(r"\W+", "-", command)[:100] + ".log")
        with log.open("w") as out:
            process = subprocess.Popen(
                command.split(), cwd=self._directory, env=self._environment, stdout=out, stderr=out
            )
        try:
            yield
            eventually(lambda: expected in log.read_text(), f"{expected!r} from {command}")
        finally:
            process.terminate()
            try:
                assert process.wait(6 * SECONDS) in (0, -signal.SIGTERM), log.read_text()
            finally:
                process.kill()
        text = log.read_text()
        assert text.count("Traceback") == text.splitlines().count(expected_error), text

"""The tours of the documentation, typed as they stand there."""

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


class Tour:
    """In `folder`, with the files of the page. moved: addresses in it, and which are ours instead."""

    def __init__(self, page: str, folder: Path, moved: Mapping[str, str], environment: Mapping[str, str]):
        self._text = (ROOT / page).read_text()
        for address, ours in moved.items():
            self._text = self._text.replace(address, ours)
        self._folder = folder
        self._environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
            **environment,
        }
        for name, text in self._find(r"In `(\S+)`:\n\n```\w+\n(.*?)^```"):
            (folder / name).write_text(text)

    def _find(self, pattern: str) -> list[tuple[str, str]]:
        return re.findall(pattern, self._text, re.DOTALL | re.MULTILINE)

    def commands(self) -> list[tuple[str, str]]:
        """Each with what it prints."""
        blocks = re.findall(r"^```console\n(.*?)^```", self._text, re.DOTALL | re.MULTILINE)
        return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", "".join(blocks), re.MULTILINE)

    def walk(self, terminals: Mapping[str, Callable[[], object]]) -> None:
        """terminals: beginnings of commands that have one of their own, each with what says that it is ready."""
        checker = doctest.OutputChecker()
        with contextlib.ExitStack() as open_ones:
            for command, expected in self.commands():
                ready = next((ready for start, ready in terminals.items() if command.startswith(start)), None)
                if ready is not None:
                    open_ones.enter_context(self._terminal(command, expected))
                    eventually(ready, command, 3 * SECONDS)
                    continue
                ran = subprocess.run(
                    ["bash", "-c", command], cwd=self._folder, env=self._environment, capture_output=True, text=True
                )
                said = ran.stdout.rstrip("\n") + "\n"
                assert checker.check_output(expected, said, doctest.ELLIPSIS), (command, said, ran.stderr)

    @contextlib.contextmanager
    def _terminal(self, command: str, expected: str) -> Iterator[None]:
        """Runs it until the end of the tour, and stops it. By then it has printed what is expected."""
        log = self._folder / f"{command.split()[1]}.log"
        with log.open("w") as out:
            process = subprocess.Popen(command.split(), cwd=self._folder, env=self._environment, stdout=out, stderr=out)
        try:
            yield
            eventually(lambda: expected in log.read_text(), f"{expected!r} from {command}")
        finally:
            process.terminate()
            try:
                assert process.wait(SECONDS) in (0, -signal.SIGTERM), log.read_text()
            finally:
                process.kill()
        assert "Traceback" not in log.read_text()

"""Tests of idle HTTP connections, such as those that stream clients keep for `/emulation`."""

import contextlib
import http.client
from pathlib import Path

from tests.realtime.support.process import RealtimeProcess
from tests.support.waiting import SECONDS

FILE_LIMIT = 512
IDLE_MAX = FILE_LIMIT // 16 // 2


class LimitedProcess(RealtimeProcess):
    def command_line(self) -> list[str]:
        return ["prlimit", f"--nofile={FILE_LIMIT}", *super().command_line()]


def test_idle_connections_take_only_a_share_of_the_file_descriptors(tmp_path: Path) -> None:
    server = LimitedProcess(tmp_path, workers=1)
    with contextlib.ExitStack() as stack:
        stack.callback(server.stop)
        kept = []
        for _ in range(2 * IDLE_MAX):
            connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=SECONDS)
            stack.callback(connection.close)
            connection.request("OPTIONS", "/emulation")
            with connection.getresponse() as response:
                kept.append(not response.will_close)
        assert kept == [True] * IDLE_MAX + [False] * IDLE_MAX

"""Measure the memory and CPU time of an idle `fastcore up`, with default settings.

usage: python -m perf.load.idle [--seconds S] [--runs N] [--modes production,command,demos] [FASTCORE ...]

Each FASTCORE is the `fastcore` command of a build; the default is that of this environment. Their runs alternate.
Memory is the sum of PSS over the process tree, which includes the trivial application.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.processes import descendants
from tests.support.up_command import DONE
from tests.support.waiting import eventually

APPLICATION = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b"hello"]

if __name__ == "__main__":
    import os, wsgiref.simple_server
    wsgiref.simple_server.make_server("127.0.0.1", int(os.environ["PORT"]), app).serve_forever(poll_interval=None)
"""
MODES = {
    "production": ["--production", "--", sys.executable, "-m", "gunicorn", "hello:app"],
    "command": ["--", sys.executable, "hello.py"],
    "demos": [],
}
SETTLE_SECONDS = 10


def cpu_nanoseconds(pids: set[int]) -> dict[Path, int]:
    """Return the CPU time of each thread."""
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return {file: int(file.read_text().split()[0]) for file in files}


def pss_kilobytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])


def measure(fastcore: str, flags: list[str], seconds: float) -> tuple[float, float]:
    """Return the memory in MB, and the CPU time in milliseconds per second."""
    front, control = free_ports(2)
    command = [fastcore, "up", f"--listen=127.0.0.1:{front}", f"--control=127.0.0.1:{control}", *flags]
    with tempfile.TemporaryDirectory() as directory, (log := Path(directory, "log")).open("w") as output:
        Path(directory, "hello.py").write_text(APPLICATION)
        with subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as up:
            try:
                eventually(lambda: DONE in log.read_text() or up.poll() is not None, "the start", 120)
                if up.poll() is not None:
                    sys.exit(log.read_text())
                time.sleep(SETTLE_SECONDS)
                before = cpu_nanoseconds(pids := descendants(up.pid))
                time.sleep(seconds)
                used = sum(value - before.get(thread, 0) for thread, value in cpu_nanoseconds(pids).items())
                return sum(map(pss_kilobytes, pids)) / 1024, used / 1e6 / seconds
            finally:
                up.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("builds", metavar="FASTCORE", nargs="*", default=[Path(sys.executable).with_name("fastcore")])
    parser.add_argument("--seconds", type=float, default=20, help="length of one measurement (20)")
    parser.add_argument("--runs", type=int, default=3, help="runs of each build, of which the median counts (3)")
    parser.add_argument("--modes", default=",".join(MODES), help="what `fastcore up` runs (all)")
    args = parser.parse_args()
    for mode in args.modes.split(","):
        runs = [[measure(build, MODES[mode], args.seconds) for build in args.builds] for _ in range(args.runs)]
        for build, results in zip(args.builds, zip(*runs, strict=True), strict=True):
            memory, cpu = map(statistics.median, zip(*results, strict=True))
            print(f"{mode:10} {memory:5.0f} MB {cpu:6.2f} ms/s  {build}", flush=True)


if __name__ == "__main__":
    main()

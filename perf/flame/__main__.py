"""Draw a flame graph with Python, Cython and C frames.

Either name a service, which is started and put under load, or attach to a running process with --pid.
"""

import argparse
import signal
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

from perf.flame import stacks, svg
from perf.flame.profilers import PROFILERS
from perf.flame.workloads import WORKLOADS, under_load
from perf.support import loadlib

EXAMPLES = """\
examples:
  python -m perf.flame tasks                     profile the task broker for 10 seconds
  python -m perf.flame kv --profiler perf        include the kernel and the threads that C code starts
  python -m perf.flame --pid 4242 -o slow.svg    profile a running service and all its workers

Open the SVG file in a browser. See docs/profiling.md."""


def positive(text: str) -> int:
    if not text.isdigit() or not int(text):
        raise argparse.ArgumentTypeError(f"{text!r} must be a positive integer")
    return int(text)


def parse_arguments() -> argparse.Namespace:
    services = "".join(f"  {name:<10}{workload.__doc__}\n" for name, workload in WORKLOADS.items())
    parser = argparse.ArgumentParser(
        prog="python -m perf.flame",
        description=__doc__,
        epilog=f"workloads:\n{services}\n{EXAMPLES}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    target = parser.add_mutually_exclusive_group(required=True)
    target.add_argument("service", nargs="?", choices=WORKLOADS, help="the service to start and load")
    target.add_argument("-p", "--pid", type=positive, help="profile this process and its descendants, without load")
    parser.add_argument("-d", "--seconds", type=positive, default=10, help="how long to record (default: 10)")
    rates = ", ".join(f"{profiler.default_rate} for {name}" for name, profiler in PROFILERS.items())
    parser.add_argument("-r", "--rate", type=positive, help=f"samples per second (default: {rates})")
    parser.add_argument(
        "-o", "--output", type=Path, metavar="FILE", help="the SVG file (default: build/results/SERVICE.svg or PID.svg)"
    )
    parser.add_argument(
        "--profiler",
        choices=PROFILERS,
        default="py-spy",
        help="py-spy (the default) shows Python, Cython and C; perf shows Cython, C and the kernel",
    )
    arguments = parser.parse_args()
    if arguments.pid and not Path(f"/proc/{arguments.pid}").exists():
        parser.error(f"there is no process {arguments.pid}")
    return arguments


def draw(arguments: argparse.Namespace) -> None:
    profiler = PROFILERS[arguments.profiler]()
    subject = f"fastcore {arguments.service}" if arguments.service else f"process {arguments.pid}"
    output = arguments.output or loadlib.ROOT / "build/results" / f"{arguments.service or arguments.pid}.svg"
    output.parent.mkdir(parents=True, exist_ok=True)
    print(f"Profiling {subject} for {arguments.seconds} s with {arguments.profiler}", file=sys.stderr)
    with under_load(arguments.service) if arguments.service else nullcontext(arguments.pid) as pid:
        profile = stacks.simplify(profiler.record(pid, arguments.seconds, arguments.rate or profiler.default_rate))
    if not profile:
        raise RuntimeError(f"there are no samples, because {subject} was idle; put it under load, or raise --seconds")
    output.write_text(svg.render(profile, f"{subject}, {arguments.seconds} s, {arguments.profiler}"), encoding="utf-8")
    print(f"{output}: {profile.total()} samples")


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The service and the load must stop with this command.
    try:
        draw(arguments)
    except (RuntimeError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()

"""Observes the processes that `fastcore up` supervises beside this gateway."""

import json
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import RELOAD_REFUSED, Observation
from fastcore_services.common.problems.wording import count, duration, quote
from fastcore_services.gateway.problems.conditions import (
    DATA_DIRECTORY_MISSING,
    PROCESS_DOWN,
    PROCESS_EXPOSED,
    PROCESS_FROZEN,
)

TABLE_VARIABLE = "FASTCORE_UP_PROCESSES"
LOCK_NAME = "up.lock"  # Unlike the table beside it, this file is never written again.
STABLE_SECONDS = 8.0  # A process that has crashed or frozen is reported until it has run for this long.
START_SECONDS = 35.0
DELIBERATE_EXITS = ("exit status 0", "signal TERM", "signal INT")
KILLED_BY_WATCHDOG = "without an answer"
NOT_RESTARTED = "Correct its command, and send HUP to `fastcore up`."
NOT_STARTED = "Read its output. Unless it is just slow to start, check that it listens on 127.0.0.1:$PORT."

Process = dict[str, Any]
"""A row of the process table, with the fields of `cli.process_table.Row`."""


def supervised_processes() -> list[Process]:
    """Return the process table of `fastcore up`, or nothing if the gateway runs alone or the file has been removed."""
    try:
        file = Path(os.environ[TABLE_VARIABLE])
        table = json.loads(file.read_bytes())
        return list(table["processes"])
    except KeyError, OSError, ValueError:
        return []


def observe_data_directory() -> Iterator[Observation]:
    """Observe whether the directory of `fastcore up` is gone. The services would keep writing to their open files."""
    table = os.environ.get(TABLE_VARIABLE)
    if table and not Path(table).with_name(LOCK_NAME).exists():
        directory = quote(str(Path(table).parent))
        summary = f"The data directory {directory} has been emptied or moved, so a restart would lose all data."
        yield DATA_DIRECTORY_MISSING.observed(summary)


class ProcessCheck(Check):
    """Observes the processes that are down, frozen or exposed, or whose reload has been refused."""

    def __init__(self, read_table: Callable[[], list[Process]] = supervised_processes):
        self._read_table = read_table
        self._processes: list[Process] = []
        self._restarts: dict[str, int] = {}
        self._unstable_at: dict[str, float] = {}
        """When each process that has failed was last seen restarted or not running."""

    def sample(self, now: float) -> None:
        self._processes = self._read_table()
        for process in self._processes:
            name = process["name"]
            has_failed = self._has_restarted(process) and _has_failed(process)
            self._restarts[name] = process["restarts"]
            is_still_down = name in self._unstable_at and process["state"] != "running"
            if has_failed or is_still_down or process["state"] in ("restarting", "exited"):
                self._unstable_at[name] = now
            elif name in self._unstable_at and not _is_unstable(process, now - self._unstable_at[name]):
                del self._unstable_at[name]

    def _has_restarted(self, process: Process) -> bool:
        """Return whether the process has been restarted since the last sample or, before the first, just now."""
        if process["name"] in self._restarts:
            return bool(process["restarts"] > self._restarts[process["name"]])
        return bool(process["restarts"] and time.time() - process["started_at"] < STABLE_SECONDS)

    def observe(self) -> Iterator[Observation]:
        for process in self._processes:
            name = process["name"]
            described = f"The process {quote(name)}"  # Its command may contain a secret.
            if process["state"] == "not responding":
                yield PROCESS_FROZEN.observed(f"{described} is frozen: it is running, but answers no request.", name)
            elif name in self._unstable_at and _was_frozen(process):
                # Requests still fail while the replacement starts, and that symptom must not displace its cause.
                yield PROCESS_FROZEN.observed(f"{described} {_describe_exit(process)}.", name)
            elif name in self._unstable_at:
                advice = NOT_RESTARTED if process["state"] == "exited" else ""
                yield PROCESS_DOWN.observed(f"{described} {_describe_exit(process)}.", name, advice)
            elif (seconds := _starting_seconds(process)) >= START_SECONDS:
                summary = f"{described} was started {duration(seconds)} ago, and still answers no request."
                yield PROCESS_DOWN.observed(summary, name, NOT_STARTED)
            if address := process.get("second_address"):
                summary = f"{described} also listens on {address}, where clients can bypass the gateway."
                yield PROCESS_EXPOSED.observed(summary, name)
            if error := process.get("reload_error"):
                summary = f"The reload of {quote(name)} was refused, and the previous version keeps running."
                yield RELOAD_REFUSED.observed(summary, name, detail=f"The reason: {error}")


def _starting_seconds(process: Process) -> float:
    """Return for how long an application has been starting. The console's own check covers the services."""
    if process["state"] != "starting" or process["role"] != "application":
        return 0
    return float(time.time() - process["started_at"])


def _has_crashed(process: Process) -> bool:
    """Return whether a process last ended by itself, as opposed to being stopped by the operator or the supervisor."""
    last_exit: str = process["last_exit"] or ""
    return last_exit.startswith(("exit status", "signal")) and last_exit not in DELIBERATE_EXITS


def _was_frozen(process: Process) -> bool:
    last_exit: str = process["last_exit"] or ""
    return last_exit.endswith(KILLED_BY_WATCHDOG)


def _has_failed(process: Process) -> bool:
    return _has_crashed(process) or _was_frozen(process)


def _is_unstable(process: Process, running_seconds: float) -> bool:
    return _has_failed(process) and running_seconds < STABLE_SECONDS


def _describe_exit(process: Process) -> str:
    if _has_crashed(process):
        verb = "has crashed"
    elif _was_frozen(process):
        verb = "was frozen"
    else:
        verb = "has stopped"
    state = "it is running again" if process["state"] == "running" else "it is not running"
    return f"{verb} ({process['last_exit']}); after {count(process['restarts'], 'restart')}, {state}"

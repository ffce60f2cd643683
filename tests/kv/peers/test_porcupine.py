"""An outside checker, porcupine, finds the histories of random fault schedules linearizable.

The schedules run for about two minutes, or for FASTCORE_SOAK_SECONDS in total. See docs/kv/guarantees.md.
"""

import itertools
import json
import shutil
import subprocess
from pathlib import Path
from random import Random

import msgspec
import pytest

from tests.kv.support import chaos
from tests.kv.support.chaos import BROKEN_LINK, CLOCK_JUMP, DRAIN, FAULTS, JOIN, ROLLING_RESTART, WIPE
from tests.kv.support.chaos_clients import KEYS, STRINGS
from tests.support.chaos_report import FaultCounts, Report
from tests.support.endurance import SOAK_SECONDS, repeatable
from tests.support.models.linearizable import Operation
from tests.support.namespaces import require_namespaces
from tests.support.processes import ROOT
from tests.support.seeds import SEED

PORCUPINE = ROOT / "build/kv-peers/porcupine"
MODES = ["sharded", "replicated"]
SECONDS_PER_MODE = SOAK_SECONDS / len(MODES)
"""Only the time in which clients run counts. Each mode has at least one schedule, which takes about a minute."""
SCHEDULE_TIMEOUT = 600.0
ONE_WAY_PARTITIONS = ["leader cannot send", "leader cannot receive"]


def check(history: Path, timeout: str = "60s") -> dict[str, str]:
    """Return the verdict on each key: `Ok`, `Illegal`, or `Unknown` if porcupine ran out of time."""
    verdicts: dict[str, str] = json.loads(subprocess.check_output([PORCUPINE, history, timeout]))
    return verdicts


def make_schedule(seed: int) -> list[str]:
    """Return rounds in which each planned change meets a fault, and three rounds of other random faults."""
    rng = Random(seed)
    companions = [CLOCK_JUMP, BROKEN_LINK, rng.choice(ONE_WAY_PARTITIONS)]
    rng.shuffle(companions)
    rounds = [list(pair) for pair in zip([JOIN, DRAIN, ROLLING_RESTART], companions, strict=True)]
    others = [fault for fault in FAULTS if fault not in (JOIN, WIPE, CLOCK_JUMP)]
    rounds.append([rng.choice(others), CLOCK_JUMP])
    rounds.append([rng.choice(others), WIPE])
    rounds.append(rng.sample(others, rng.randint(1, 2)))
    rng.shuffle(rounds)
    return ["+".join(faults) for faults in rounds]


@pytest.mark.timeout(2 * (SECONDS_PER_MODE + SCHEDULE_TIMEOUT))
@pytest.mark.parametrize("mode", MODES)
def test_histories_of_random_fault_schedules_are_linearizable(mode: str, tmp_path: Path, report: Report) -> None:
    require_namespaces()
    seconds = 0.0
    for seed in itertools.count(SEED):
        directory = tmp_path / str(seed)
        directory.mkdir()
        rounds = make_schedule(seed)
        print(f"seed {seed}, {mode}: {', '.join(rounds)}")
        with repeatable(seed, directory / "history"):
            result = chaos.run(directory, seed, mode, rounds, SCHEDULE_TIMEOUT, size="large")
            verdicts = check(directory / chaos.OPERATIONS_FILE)
            rejected = {key: verdict for key, verdict in verdicts.items() if verdict != "Ok"}
            faults = sum(len(each.split("+")) for each in rounds)
            anomalies = None if rejected else 0
            scenario = f"{mode}, porcupine, seed {seed}, {result.seconds:.0f} s"
            report(FaultCounts("kv", scenario, faults, result.operations - result.unknown, anomalies, anomalies))
            assert rejected == {}
            assert verdicts.keys() == {*KEYS, *STRINGS}
            assert result.problems == []
            assert result.operations - result.unknown > 1000
        shutil.rmtree(directory)  # The histories of an hour would take gigabytes.
        seconds += result.seconds
        if seconds >= SECONDS_PER_MODE:
            break


def answered(kind: str, argument: object, reply: object, at: float) -> Operation:
    return Operation("key", kind, argument, reply, called=at, returned=at + 0.5)


def unanswered(kind: str, argument: object, at: float) -> Operation:
    return Operation("key", kind, argument, called=at)


def check_operations(operations: list[Operation], directory: Path, timeout: str = "60s") -> str:
    history = directory / chaos.OPERATIONS_FILE
    history.write_bytes(msgspec.json.encode(operations))
    return check(history, timeout)["key"]


TWO_APPENDS = [answered("append", "a;", 2, at=1), answered("append", "b;", 4, at=2)]
APPEND_IN_DOUBT = [answered("append", "a;", 2, at=1), unanswered("append", "b;", at=2)]
ILLEGAL = {
    "stale read": [*TWO_APPENDS, answered("get", None, "a;", at=3), answered("get", None, "a;b;", at=4)],
    "lost write": [*TWO_APPENDS, answered("append", "c;", 4, at=3), answered("get", None, "a;c;", at=4)],
    "repeated write": [*APPEND_IN_DOUBT, answered("get", None, "a;b;b;", at=3)],
    "write undone after a read": [
        *APPEND_IN_DOUBT,
        answered("get", None, "a;b;", at=3),
        answered("get", None, "a;", at=4),
    ],
    "stale register": [
        answered("set", "a", None, at=1),
        answered("swap", "b", "a", at=2),
        answered("get", None, "a", at=3),
    ],
    "two winners": [
        answered("set", "a", None, at=1),
        answered("cas", ("a", "b"), True, at=2),
        answered("cas", ("a", "c"), True, at=2),
    ],
    "lost increment": [answered("add", 1, 1, at=1), answered("add", 1, 1, at=2)],
    "item popped twice": [
        answered("push", "a", 1, at=1),
        answered("pop", None, "a", at=2),
        answered("pop", None, "a", at=2),
    ],
    "lost item": [answered("push", "a", 1, at=1), answered("get", None, (), at=2)],
}
LEGAL = {
    "read during a write": [*TWO_APPENDS, answered("get", None, "a;", at=2.25)],
    "write in doubt, never applied": [*APPEND_IN_DOUBT, answered("get", None, "a;", at=3)],
    "write in doubt, applied late": [
        *APPEND_IN_DOUBT,
        answered("get", None, "a;", at=3),
        answered("get", None, "a;b;", at=4),
    ],
}


@pytest.mark.parametrize("name", ILLEGAL)
def test_the_checker_rejects_an_anomaly(name: str, tmp_path: Path) -> None:
    assert check_operations(ILLEGAL[name], tmp_path) == "Illegal"


@pytest.mark.parametrize("name", LEGAL)
def test_the_checker_accepts_a_linearizable_history(name: str, tmp_path: Path) -> None:
    assert check_operations(LEGAL[name], tmp_path) == "Ok"


def test_a_search_that_runs_out_of_time_is_not_a_pass(tmp_path: Path) -> None:
    pushes = [unanswered("push", str(number), at=1) for number in range(30)]
    assert (
        check_operations([*pushes, answered("get", None, ("never pushed",), at=2)], tmp_path, timeout="100ms")
        == "Unknown"
    )

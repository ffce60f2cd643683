"""Parts of `fastcore worker` that need no process: what the command makes of its flags, how many jobs are taken at a time,
the memory a child shares with its supervisor, and what is said of one that died."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore.cpus import available_cpus
from fastcore.tasks._worker.autoscaler import Scale
from fastcore.tasks._worker.crash_report import Tail, how_it_ended
from fastcore.tasks._worker.file_watcher import Files
from fastcore.tasks._worker.job_table import END, FREE, PARKED, PLACES, RUNNING, Ledger, Pipe
from fastcore.tasks._worker.prefetch import AHEAD_MOST, AHEAD_SECONDS, Pace
from fastcore.tasks._worker.settings import Group, Settings
from fastcore_services.cli.commands.worker import settings
from fastcore_services.cli.main import main, parser
from fastcore_services.common.runtime.exits import CommandError


def read(*words: str) -> Settings:
    return settings(parser().parse_args(["worker", "shop:app", *words]))


class TestFlags:
    def test_a_process_for_each_cpu(self) -> None:
        cpus = available_cpus().usable
        assert read().groups == (Group(pool="processes", slots=1, least=cpus, most=cpus),)

    def test_groups(self) -> None:
        words = ["--queue", "urgent", "--queue", "default", "--queue", "mail,post=threads:16", "--queue", "web=asyncio"]
        assert read("--concurrency", "3", *words).groups == (
            Group(queues=("urgent", "default"), pool="processes", least=3, most=3),
            Group(queues=("mail", "post"), pool="threads", slots=16),
            Group(queues=("web",), pool="asyncio", slots=100),
        )

    def test_limits(self) -> None:
        chosen = read("--grace", "1m", "--max-memory", "1GB", "--health", "127.0.0.1:9000", "--pool", "threads")
        assert (chosen.grace, chosen.max_memory, chosen.health) == (60.0, 1 << 30, ("127.0.0.1", 9000))
        assert read("--autoscale", "1:20", "--pool", "threads", "--concurrency", "5").groups == (
            Group(pool="threads", slots=5, least=1, most=20),
        )

    def test_from_the_environment(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("FASTCORE_WORKER_POOL", "greenlets")
        monkeypatch.setenv("FASTCORE_WORKER_GRACE", "5s")
        monkeypatch.setenv("FASTCORE_WORKER_QUEUE", "a b=threads:2")
        chosen = read("--concurrency", "7")
        assert chosen.grace == 5.0
        assert [(group.queues, group.pool, group.slots) for group in chosen.groups] == [
            (("a",), "greenlets", 7),
            (("b",), "threads", 2),
        ]

    @pytest.mark.parametrize(
        ("words", "why"),
        [
            (["--pool", "fibres"], "there is no pool 'fibres'"),
            (["--queue", "a=fibres:3"], "there is no pool 'fibres'"),
            (["--queue", "a=threads:x"], "'x' is no positive number"),
            (["--health-certificate", "a.pem"], "--health-certificate requires --health"),
            (["--health", ":9000", "--health-ca", "a.pem"], "require --health-certificate"),
            (["--workers", "2"], "--workers is for other pools"),
            (["--pool", "asyncio", "--concurrency", "5000"], "at most 2048 jobs at a time"),
        ],
    )
    def test_wrong_ones(self, words: list[str], why: str) -> None:
        with pytest.raises(CommandError, match=why) as error:
            read(*words)
        assert error.value.status == 2

    @pytest.mark.parametrize(
        "words", [["--concurrency", "0"], ["--autoscale", "5:1"], ["--grace", "x"], ["--health", "x"]]
    )
    def test_that_cannot_be_read(self, words: list[str]) -> None:
        with pytest.raises(SystemExit) as ended:
            read(*words)
        assert ended.value.code == 2

    def test_help_teaches(self, capsys: pytest.CaptureFixture[str]) -> None:
        with pytest.raises(SystemExit):
            main(["worker", "--help"])
        assert "fastcore worker --check shop.jobs:app" in capsys.readouterr().out


class TestPace:
    def test_one_at_a_time_until_something_is_known(self) -> None:
        pace = Pace(1)
        assert pace.ahead() == 0
        pace.took(10e-6)
        assert pace.ahead() == 2
        for _ in range(10_000):
            pace.took(10e-6)
        assert pace.ahead() == int(AHEAD_SECONDS / 10e-6)

    def test_a_long_job_ends_it(self) -> None:
        pace = Pace(1)
        for _ in range(10_000):
            pace.took(10e-6)
        pace.took(10.0)
        assert pace.ahead() == 0

    def test_more_where_the_broker_is_far_away(self) -> None:
        pace = Pace(4)
        for _ in range(10_000):
            pace.took(1e-3)
        near = pace.ahead()
        pace.answered(0.02)
        assert pace.ahead() == 8 * near
        pace.answered(60.0)
        assert pace.ahead_seconds == AHEAD_MOST


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    ends = os.pipe()
    made = Pipe(*ends)
    yield made
    made.close()
    for end in ends:
        os.close(end)


def test_machines_share_what_is_needed() -> None:
    """there: workers on all of them; ours: here."""
    assert Scale(workers=12, there=4).share(4) == 12
    assert Scale(workers=12, there=4).share(1) == 3
    assert Scale(workers=12, there=2).share(3) == 12, "one has not fetched yet"
    assert Scale(workers=12, there=3).share(0) == 3
    assert Scale(workers=0, there=3).share(1) == 0


class TestLedger:
    def test_two_see_the_same(self) -> None:
        fd = Ledger.create()
        child, supervisor = Ledger(fd), Ledger(fd)
        os.close(fd)
        child.write(PLACES - 1, "ä" * 127, (1 << 64) - 1, "t" * 255)
        child.write(0, "j", 1, "t")
        child.states[0] = RUNNING
        assert supervisor.places(PARKED) == [PLACES - 1] and supervisor.places(RUNNING) == [0]
        assert supervisor.read(PLACES - 1) == (PLACES - 1, "ä" * 127, (1 << 64) - 1, "t" * 255)
        assert supervisor.count(FREE) == PLACES - 2

    def test_a_job_not_begun_is_whose_who_takes_it(self, pipe: Pipe) -> None:
        assert pipe.take() == []
        pipe.put([3, 1, 2])
        assert pipe.take(1) == [3]
        pipe.put([END, END])
        assert pipe.take_back() == [1, 2]
        assert pipe.take() == [END, END], "for those who wait for it"


class TestEvidence:
    def test_last_lines(self) -> None:
        tail = Tail()
        tail.feed(b"".join(b"line %d\n" % n for n in range(100)))
        tail.feed(b"half ")
        tail.feed(b"a line")
        assert tail.lines()[-2:] == ["line 99", "half a line"] and len(tail.lines()) == 50
        tail.feed(b"x" * 5000)
        assert len(tail.lines()[-1]) == 1000

    def test_how_it_ended(self) -> None:
        assert how_it_ended(3, 2048, 0) == (
            "ProcessExited",
            "its process ended itself with status 3; it had up to 2 MB of memory",
        )
        kind, why = how_it_ended(-signal.SIGKILL, 2048, 2)
        assert kind == "SIGKILL" and why.endswith("and the kernel killed 2 processes for want of memory")
        assert how_it_ended(-signal.SIGSEGV, 2048, 2)[1].endswith("2 MB of memory")
        assert how_it_ended(-40, 0, 0)[0] == "signal 40"


def test_files_that_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for folder in ("package", ".hidden", "venv"):
        (tmp_path / folder).mkdir()
    (tmp_path / "venv/pyvenv.cfg").touch()
    files = Files()
    for other in (".hidden/a.py", "venv/a.py", "package/a.txt"):
        (tmp_path / other).touch()
    assert not files.have_changed()
    (tmp_path / "package/a.py").touch()
    assert files.have_changed() and not files.have_changed()
    (tmp_path / "package/a.py").unlink()
    assert files.have_changed()

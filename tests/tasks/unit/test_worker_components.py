"""Unit tests of the worker's flags, prefetching, job table, crash reports and file watcher."""

import asyncio
import contextlib
import os
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from fastcore_client import App
from fastcore_client._internal import eventloop
from fastcore_client._shared.cgroups import available_cpus
from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.worker_command import settings
from fastcore_client._worker import guardian, job_log, messages, process_tree
from fastcore_client._worker.asyncio_pool import AsyncioPool
from fastcore_client._worker.crash_report import Tail, describe_exit
from fastcore_client._worker.escalation import Escalation, Shutdown, Step
from fastcore_client._worker.file_watcher import FileWatcher
from fastcore_client._worker.heartbeat import Heartbeat, Report
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import CAPACITY, END, FREE, QUEUED, RUNNING, JobPipe, JobTable
from fastcore_client._worker.prefetch import WINDOW_SECONDS_MAX, WINDOW_SECONDS_MIN, Prefetch
from fastcore_client._worker.settings import GroupConfig, Settings
from fastcore_client._worker.supervisor import Supervisor
from fastcore_client.outcome import Done, Released
from fastcore_client.received_job import ReceivedJob
from fastcore_services.cli.main import main, parser
from tests.support.waiting import eventually


def read(*args: str) -> Settings:
    return settings(parser().parse_args(["worker", "shop:app", *args]))


class TestFlags:
    def test_default_is_one_process_per_cpu(self) -> None:
        cpus = available_cpus().usable
        group = GroupConfig(pool="processes", slots=1, min_children=cpus, max_children=cpus, has_default_size=True)
        assert read().groups == (group,)

    def test_queues_configured_for_threads_or_asyncio_get_their_own_worker_processes(self) -> None:
        args = ["--queue", "urgent", "--queue", "default", "--queue", "mail,post=threads:16", "--queue", "web=asyncio"]
        assert read("--concurrency", "3", *args).groups == (
            GroupConfig(
                queues=("urgent", "default"), excluded_queues=("mail", "post", "web"), min_children=3, max_children=3
            ),
            GroupConfig(queues=("mail", "post"), pool="threads", slots=16),
            GroupConfig(queues=("web",), pool="asyncio", slots=100),
        )

    def test_each_group_gets_the_weights_of_its_queues(self) -> None:
        groups = read("--queue", "a,b=threads", "--weight", "a=2", "--weight", "c=3").groups
        assert [group.weights for group in groups] == [{"c": 3}, {"a": 2}]

    def test_duration_size_address_and_range_flags_are_parsed(self) -> None:
        parsed = read("--grace", "1m", "--max-memory", "1GB", "--health", "127.0.0.1:9000", "--pool", "threads")
        assert (parsed.grace, parsed.max_memory, parsed.health) == (60.0, 1 << 30, ("127.0.0.1", 9000))
        assert read("--autoscale", "1:20", "--pool", "threads", "--concurrency", "5").groups == (
            GroupConfig(pool="threads", slots=5, min_children=1, max_children=20),
        )

    def test_flags_default_to_environment_variables(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("FASTCORE_WORKER_POOL", "greenlets")
        monkeypatch.setenv("FASTCORE_WORKER_GRACE", "5s")
        monkeypatch.setenv("FASTCORE_WORKER_QUEUE", "a b=threads:2")
        parsed = read("--concurrency", "7")
        assert parsed.grace == 5.0
        assert [(group.queues, group.pool, group.slots) for group in parsed.groups] == [
            (("a",), "greenlets", 7),
            (("b",), "threads", 2),
        ]

    @pytest.mark.parametrize(
        ("args", "message"),
        [
            (["--pool", "fibres"], "pool must be one of .*, not 'fibres'"),
            (["--queue", "a=fibres:3"], "pool must be one of .*, not 'fibres'"),
            (["--queue", "a=threads:x"], "must be a positive integer, not 'x'"),
            (["--health-tls", "a.pem"], "but --health HOST:PORT is missing"),
            (["--weight", "a=0"], "N from 1 to 1000, not 'a=0'"),
            (["--queue", "a", "--weight", "b=2"], "the queue 'b', which is not listed"),
            (["--queue", "a", "--weight", "a=2", "--queue-order", "strict"], "cannot be combined"),
            (["--queue-order", "strict"], "requires --queue"),
            (["--workers", "2"], "--workers does not apply to the processes pool"),
            (["--pool", "asyncio", "--concurrency", "5000"], "at most 2048 per process"),
        ],
    )
    def test_invalid_flag_combination_is_usage_error(self, args: list[str], message: str) -> None:
        with pytest.raises(CommandError, match=message) as error:
            read(*args)
        assert error.value.status == 2

    @pytest.mark.parametrize(
        "args", [["--concurrency", "0"], ["--autoscale", "5:1"], ["--grace", "x"], ["--health", "x"]]
    )
    def test_malformed_flag_value_is_usage_error(self, args: list[str]) -> None:
        with pytest.raises(SystemExit) as exited:
            read(*args)
        assert exited.value.code == 2

    def test_help_includes_examples(self, capsys: pytest.CaptureFixture[str]) -> None:
        with pytest.raises(SystemExit):
            main(["worker", "--help"])
        assert "fastcore worker --check shop.jobs:app" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("cgroup", "files", "expected"),
    [
        ("0::/", {"cpu.max": "max 100000"}, 8),
        ("0::/", {"cpu.max": "100001 100000"}, 2),
        ("0::/a/b:c", {"a/cpu.max": "300000 100000", "a/b:c/cpu.max": "500000 100000", "x/cpu.max": "1 1"}, 3),
        ("3:cpuset:/x\n2:cpu,cpuacct:/a", {"cpu/a/cpu.cfs_quota_us": "400", "cpu/a/cpu.cfs_period_us": "100"}, 4),
        ("2:cpu,cpuacct:/host/pod", {"cpu/cpu.cfs_quota_us": "50", "cpu/cpu.cfs_period_us": "100"}, 1),
        ("2:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100"}, 8),
    ],
)
def test_cpu_count_follows_the_lowest_cgroup_quota(
    cgroup: str, files: dict[str, str], expected: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(8))
    for name, text in {"proc/self/cgroup": cgroup, **{f"sys/fs/cgroup/{name}": files[name] for name in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_cpus(tmp_path).usable == expected


class TestPrefetch:
    def test_number_of_jobs_to_prefetch_starts_at_zero_and_grows_as_jobs_finish_quickly(self) -> None:
        prefetch = Prefetch(1)
        assert prefetch.count() == 0
        prefetch.record_run_time(10e-6)
        assert prefetch.count() == 2
        for _ in range(10_000):
            prefetch.record_run_time(10e-6)
        assert prefetch.count() == int(WINDOW_SECONDS_MIN / 10e-6)

    def test_one_slow_job_after_many_fast_ones_reduces_the_prefetch_count_to_zero(self) -> None:
        prefetch = Prefetch(1)
        for _ in range(10_000):
            prefetch.record_run_time(10e-6)
        prefetch.record_run_time(10.0)
        assert prefetch.count() == 0

    def test_prefetch_grows_with_broker_latency(self) -> None:
        prefetch = Prefetch(4)
        for _ in range(10_000):
            prefetch.record_run_time(1e-3)
        near = prefetch.count()
        prefetch.record_round_trip(0.02)
        assert prefetch.count() == 8 * near
        prefetch.record_round_trip(60.0)
        assert prefetch.window_seconds == WINDOW_SECONDS_MAX


@pytest.fixture
def pipe() -> Iterator[JobPipe]:
    ends = os.pipe()
    job_pipe = JobPipe(*ends)
    yield job_pipe
    job_pipe.close()
    for end in ends:
        os.close(end)


class TestJobTable:
    def test_supervisor_reads_the_jobs_that_a_child_records_in_shared_memory(self) -> None:
        fd = JobTable.create()
        child = JobTable(fd)
        supervisor = JobTable(fd)
        os.close(fd)
        child.write(CAPACITY - 1, "ä" * 127, (1 << 64) - 1, "t" * 255)
        child.write(0, "j", 1, "t")
        child.states[0] = RUNNING
        assert supervisor.indexes(QUEUED) == [CAPACITY - 1] and supervisor.indexes(RUNNING) == [0]
        assert supervisor.read(CAPACITY - 1) == (CAPACITY - 1, "ä" * 127, (1 << 64) - 1, "t" * 255)
        assert supervisor.count(FREE) == CAPACITY - 2

    def test_taking_back_unstarted_jobs_from_the_dispatch_pipe_leaves_shutdown_markers_in_it(
        self, pipe: JobPipe
    ) -> None:
        assert pipe.take() == []
        pipe.put([3, 1, 2])
        assert pipe.take(1) == [3]
        pipe.put([END, END])
        assert pipe.reclaim() == [1, 2]
        assert pipe.take() == [END, END], "the sentinels must remain for the slots"


@pytest.mark.parametrize(
    ("deadline", "cancelled", "grace", "expected"),
    [
        (5, [], None, {5: "RAISE SoftTimeLimitError", 15: "DUMP_STACKS", 16: "KILL"}),
        (99, ["j"], None, {0: "NOTIFY", 2: "RAISE JobCancelled", 12: "DUMP_STACKS", 13: "KILL"}),
        (1, ["j"], None, {0: "NOTIFY", 1: "RAISE JobCancelled", 11: "DUMP_STACKS", 12: "KILL"}),
        (99, ["other"], 25, {20: "RAISE WorkerShutdown"}),
        (99, [], 2, {1: "RAISE WorkerShutdown"}),
    ],
)
def test_escalation_takes_each_step_once_and_spares_the_next_job(
    deadline: float, cancelled: list[str], grace: float | None, expected: dict[int, str]
) -> None:
    table = JobTable()
    shutdown = Shutdown()
    taken = {}
    escalation = Escalation(table, 10, shutdown)
    table.write(0, "j", 1, "t")
    table.deadlines[0] = deadline
    table.states[0] = RUNNING
    if grace is not None:
        shutdown.request(0, grace, "SIGTERM")
    for now in range(30):
        for step, _, error in escalation.poll(now, cancelled):
            taken[now] = f"RAISE {error.__name__}" if step is Step.RAISE else step.name
    assert taken == expected and table.interruption(0) is error
    table.deadlines[0] = 100
    assert table.interruption(0) is None


@pytest.mark.parametrize(("level", "lines", "counts"), [("WARNING", 0, 0), ("INFO", 201, 1), ("DEBUG", 301, 0)])
def test_job_log_only_counts_the_jobs_beyond_its_rate(
    level: str, lines: int, counts: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_log, "time", Mock(monotonic=iter([1.0, 1.9, 2.0]).__next__))
    caplog.set_level(level, job_log.log.name)
    log = job_log.JobLog([ReceivedJob("j", "t", [])])
    for size in (150, 150, 1):
        log.write([(0, Done("j"), 0.25)] * size)
    assert caplog.messages.count("t j succeeded after 0.250 s") == lines
    assert sum(message.startswith("100 further jobs") for message in caplog.messages) == counts


class TestCrashReport:
    def test_output_tail_keeps_last_50_lines_and_truncates_long_ones(self) -> None:
        tail = Tail()
        tail.feed(b"".join(b"line %d\n" % n for n in range(100)))
        tail.feed(b"half ")
        tail.feed(b"a line")
        assert tail.lines()[-2:] == ["line 99", "half a line"] and len(tail.lines()) == 50
        tail.feed(b"x" * 5000)
        assert len(tail.lines()[-1]) == 1000

    def test_exit_description_includes_status_signal_and_oom_kills(self) -> None:
        assert describe_exit(3, 2048, 0) == (
            "ProcessExited",
            "worker process exited with status 3; peak memory 2 MB",
        )
        kind, message = describe_exit(-signal.SIGKILL, 2048, 2)
        assert kind == "SIGKILL" and message.endswith("the OOM killer killed 2 processes on this machine")
        assert describe_exit(-signal.SIGSEGV, 2048, 2)[1].endswith("peak memory 2 MB")
        assert describe_exit(-40, 0, 0)[0] == "signal 40"


def test_file_watcher_detects_only_project_python_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for directory in ("package", ".hidden", "venv"):
        (tmp_path / directory).mkdir()
    (tmp_path / "venv/pyvenv.cfg").touch()
    files = FileWatcher()
    for other in (".hidden/a.py", "venv/a.py", "package/a.txt"):
        (tmp_path / other).touch()
    assert not files.has_changes()
    (tmp_path / "package/a.py").touch()
    assert files.has_changes() and not files.has_changes()
    (tmp_path / "package/a.py").unlink()
    assert files.has_changes()


def test_file_watcher_detects_file_deleted_during_a_scan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.py").touch()
    files = FileWatcher()
    stale_listing = list(os.walk(tmp_path))
    (tmp_path / "a.py").unlink()
    monkeypatch.setattr(os, "walk", lambda _: stale_listing)
    assert files.has_changes() and not files.has_changes()


def test_sighup_during_shutdown_does_not_shorten_the_grace_period() -> None:
    supervisor = Supervisor(read(), children_max=1)
    with supervisor._selector, contextlib.closing(supervisor._guardian):
        supervisor._stop("SIGTERM")
        deadline = supervisor._shutdown.kill_at
        supervisor._signals.append(signal.SIGHUP)
        supervisor._handle_signals()
        assert supervisor._shutdown.kill_at == deadline


def test_many_crash_reports_neither_get_lost_nor_displace_the_start_message() -> None:
    supervisor = Supervisor(read(), children_max=1)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    with supervisor._selector, contextlib.closing(supervisor._guardian), ours, theirs:
        supervisor.children.append(Mock(control=ours, stop_requested=False))
        crash = messages.Crash("SIGKILL", "killed", None, None, "x" * 4096)
        supervisor._crashes += [crash] * 100
        supervisor._forward_crashes()
        messages.send(ours, messages.Start())
        received = []
        for _ in range(101):
            received.append(messages.to_child(theirs.recv(messages.PACKET_MAX)))
            supervisor._forward_crashes()
    assert (received.count(crash), received.count(messages.Start())) == (100, 1)


def test_asyncio_pool_closes_its_loop_after_jobs_that_end_in_consecutive_iterations() -> None:
    app = App()
    background = []
    outcomes = []

    @app.task(name="pause")
    async def pause(iterations: int) -> None:
        background.append(asyncio.create_task(asyncio.sleep(600)))
        for _ in range(iterations):
            await asyncio.sleep(0)

    jobs = [ReceivedJob(jid=str(number), jobtype="pause", args=[number]) for number in range(2)]
    inflight = Mock(slots=3, next_nowait=iter([1, 0, END]).__next__, begin=lambda index, _: jobs[index])
    try:
        with AsyncioPool.prepare_process():
            AsyncioPool(app, inflight, lambda _, outcome, __: outcomes.append(outcome)).run()
    finally:
        eventloop.stop()
    assert outcomes == [Done("0", None), Done("1", None)]
    assert all(task.cancelled() for task in background)


def test_stopped_guardian_is_killed_and_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guardian, "SEND_SECONDS", 0.01)
    with contextlib.closing(guardian.Guardian()) as instance:
        stopped = instance._group
        os.killpg(stopped, signal.SIGSTOP)
        for _ in range(100_000):  # More probes than the socket's buffer holds.
            instance.update([])
            if instance._group != stopped:
                break
        assert instance._group != stopped
        eventually(lambda: not list(process_tree._members([process_tree.Process(stopped, 0)], "unused", 0)))


def test_heartbeat_indicates_pending_job_updates_until_the_broker_has_acknowledged_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broker_responds = threading.Event()
    client = Mock(beat=lambda rss_kb: ("", []), report=lambda *_: broker_responds.wait())
    monkeypatch.setattr("fastcore_client._worker.heartbeat.Client", Mock(return_value=client))
    heartbeat = Heartbeat([], "w", {"beat_timeout": 60.0}, lambda: 0)
    heartbeat.report(Report(released=[Released("a", 1)]))
    heartbeat.report(Report(last=True, has_jobs=False))
    before_delivery = heartbeat.must_flush
    broker_responds.set()
    heartbeat.join()
    assert before_delivery and not heartbeat.must_flush


def test_only_a_fetch_of_more_jobs_than_free_slots_is_announced(pipe: JobPipe) -> None:
    inflight = InFlightJobs(JobTable(), pipe, 2, Mock())
    announce = Mock()
    inflight.on_prefetch = announce
    inflight.enqueue([ReceivedJob("a", "task", []), ReceivedJob("b", "task", [])], 0.02)
    inflight.begin(inflight.next(), 0.0)
    assert not announce.called
    inflight.enqueue([ReceivedJob("c", "task", [])], 0.02)
    assert announce.called

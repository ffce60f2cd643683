"""Records which job has started which subprocess, so that they can be killed without harming the process's other jobs.

The kernel knows only which thread has started a process, and Python has no hook that provides a new process's id. The
functions that start processes are therefore wrapped.
"""

import contextvars
import functools
import multiprocessing.process
import os
import secrets
import subprocess
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any

from fastcore.tasks._worker import process_tree
from fastcore.tasks._worker.process_tree import TAG_VARIABLE, Process
from fastcore.tasks.context import Context, active_contexts, running
from fastcore.tasks.received_job import ReceivedJob

ENV_POSITION = 10  # The index of `env` among the arguments of `Popen`.
PRUNE_INTERVAL = 1024  # Exited processes are forgotten each time that a job has started this many more.

_submitter: contextvars.ContextVar[Context | None] = contextvars.ContextVar("submitter", default=None)
"""The job for which a thread of a ThreadPoolExecutor is working."""


def _owner() -> Context | None:
    """Return the job on whose behalf the caller runs."""
    return running() or _submitter.get()


class _Started:
    """The processes that one attempt has started."""

    def __init__(self, context: Context, tag: str):
        self.context, self.tag = context, tag
        self.processes: list[Process] = []
        self.count = self.since = 0

    def add(self, pid: int) -> None:
        if (process := process_tree.find(pid)) is not None:
            self.since = self.since or process.started
            self.count += 1
            if self.count % PRUNE_INTERVAL == 0:
                self.prune()
            self.processes.append(process)

    def prune(self) -> None:
        """Forget the processes that no longer exist. Their ids may have been reused."""
        self.processes = [one for one in self.processes if process_tree.find(one.pid) == one]


class JobProcesses:
    """Installs the wrappers. `after_fork` is called in each process that a task creates with `os.fork`."""

    def __init__(self, after_fork: Callable[[], None]):
        self.by_job: dict[int, _Started] = {}
        """The running jobs that have started a process, by the identity of their ReceivedJob."""
        self._tag, self._after_fork = os.environ[TAG_VARIABLE], after_fork
        self._pid = os.getpid()
        popen: Any = subprocess.Popen
        process: Any = multiprocessing.process.BaseProcess
        popen.__init__, process.start = self._wrap_popen(popen.__init__), self._wrap_start(process.start)
        os.fork = self._wrap_fork(os.fork)
        _wrap_process_executor(ProcessPoolExecutor)
        _wrap_thread_executor(ThreadPoolExecutor)

    def end(self, job: ReceivedJob, timed_out: bool) -> None:
        """Forget a job that has ended. If it timed out or was cancelled, first kill the processes that it started."""
        started = self.by_job.pop(id(job), None)
        if started is not None and started.count and (timed_out or started.context.cancelled):
            started.prune()
            process_tree.kill_tree(started.processes, started.tag, started.since)

    def _current(self) -> _Started | None:
        context = _owner()
        if context is None or active_contexts.get(context.id) is not context or os.getpid() != self._pid:
            return None
        return self.by_job.setdefault(id(context.job), _Started(context, f"{self._tag}.{secrets.token_hex(8)}"))

    def _wrap_popen(self, original: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(original)
        def init(popen: Any, *args: Any, **kwargs: Any) -> None:
            started = self._current()
            if started is not None and len(args) <= ENV_POSITION:
                environment = os.environ if kwargs.get("env") is None else kwargs["env"]
                if TAG_VARIABLE in list(environment):  # An environment that the task has built itself stays as it is.
                    kwargs["env"] = {**environment, TAG_VARIABLE: started.tag}
            try:
                original(popen, *args, **kwargs)
            finally:
                if started is not None and getattr(popen, "pid", None):
                    started.add(popen.pid)

        return init

    def _wrap_start(self, original: Callable[[Any], None]) -> Callable[[Any], None]:
        @functools.wraps(original)
        def start(process: Any) -> None:
            original(process)
            if (started := self._current()) is not None:
                started.add(process.pid)

        return start

    def _wrap_fork(self, original: Callable[[], int]) -> Callable[[], int]:
        @functools.wraps(original)
        def fork() -> int:
            started = self._current()
            pid = original()
            if not pid:
                self._after_fork()
            if started is not None:
                if pid:
                    started.add(pid)
                else:
                    os.environ[TAG_VARIABLE] = started.tag
                    started.context.is_fork = True
            return pid

        return fork


def _wrap_thread_executor(kind: Any) -> None:
    """Make the processes that a submitted function starts belong to the job that has submitted it."""
    original = kind.submit

    def call_for(owner: Context, call: Callable[[], Any]) -> Any:
        token = _submitter.set(owner)
        try:
            return call()
        finally:
            _submitter.reset(token)

    @functools.wraps(original)
    def submit(executor: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        if type(executor) is not kind or (owner := _owner()) is None:  # A subclass may pickle the function.
            return original(executor, function, *args, **kwargs)
        return original(executor, call_for, owner, lambda: function(*args, **kwargs))

    kind.submit = submit


def _wrap_process_executor(kind: Any) -> None:
    """Keep a shared executor's processes from belonging to the job whose `submit` call happens to start them."""
    original_init, original_submit = kind.__init__, kind.submit

    @functools.wraps(original_init)
    def init(executor: Any, *args: Any, **kwargs: Any) -> None:
        executor._fastcore_creator = _owner()
        original_init(executor, *args, **kwargs)

    @functools.wraps(original_submit)
    def submit(executor: Any, /, *args: Any, **kwargs: Any) -> Any:
        if getattr(executor, "_fastcore_creator", None) is _owner():
            return original_submit(executor, *args, **kwargs)
        return contextvars.Context().run(original_submit, executor, *args, **kwargs)

    kind.__init__, kind.submit = init, submit

"""A reload leaves the CPU to requests, but still completes when none is spare."""

import os
import pickle
import signal
from collections.abc import Iterator

import gevent
import pytest

from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.reload import idle_priority
from fastcore_services.gateway.reload.compiler import Compiler
from tests.support.processes import children
from tests.support.waiting import SECONDS

TEXT = "routes: [{path: /, respond: ok}]"


@pytest.fixture
def compiler() -> Iterator[Compiler]:
    compiler = Compiler(None)
    yield compiler
    compiler.stop()
    gevent.wait([gevent.spawn(compiler._kill_process)])


@pytest.mark.full
def test_starved_helper_is_replaced_by_one_with_normal_priority(
    compiler: Compiler, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idle_priority, "CHECK_SECONDS", 0.1)
    others = set(children(os.getpid()))
    compiling = gevent.spawn(compiler.compile, TEXT)
    while not (started := set(children(os.getpid())) - others) or os.sched_getscheduler(min(started)) != os.SCHED_IDLE:
        assert not compiling.ready(), "the helper never had idle priority"
        gevent.idle()
    starved = compiler._process
    os.kill(starved.pid, signal.SIGSTOP)
    assert len(compiling.get().routes) == 1
    (replacement,) = set(children(os.getpid())) - others - started
    compiler.compile(TEXT)
    assert os.sched_getscheduler(replacement) == os.sched_getscheduler(0)
    assert starved.wait(SECONDS) == -signal.SIGKILL  # At idle priority, it exits late on a busy machine.


def test_pickled_route_omits_its_defaults_but_keeps_its_value() -> None:
    route = Route.model_validate({"path": "/", "upstream": "u", "priority": 0, "timeouts": {"total": "1s"}})
    data = pickle.dumps(route)
    copy = pickle.loads(data)  # noqa: S301
    assert b"rewrite" not in data
    assert copy == route and copy.model_fields_set == route.model_fields_set
    assert copy.model_dump_json() == route.model_dump_json()

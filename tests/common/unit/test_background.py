"""Every background loop of the services is supervised."""

import ast
from pathlib import Path

import gevent
import pytest

import fastcore_services
from fastcore_services.common.runtime import background

STARTERS = {"spawn", "spawn_later", "Thread", "Greenlet"}


def is_endless(function: ast.FunctionDef) -> bool:
    """Return whether the function has a loop that runs for ever, or until a flag is set."""
    return any(
        isinstance(node, ast.While) and isinstance(node.test, ast.Constant | ast.UnaryOp) for node in function.body
    )


def test_all_endless_loops_are_started_through_the_background_module_that_handles_their_failures() -> None:
    unsupervised = []
    for file in Path(fastcore_services.__file__).parent.rglob("*.py"):
        nodes = list(ast.walk(ast.parse(file.read_text())))
        loops = {node.name for node in nodes if isinstance(node, ast.FunctionDef) and is_endless(node)}
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            if getattr(call.func, "attr", "") in STARTERS and "background." not in ast.unparse(call):
                arguments = [*call.args, *(keyword.value for keyword in call.keywords)]
                if loops & {ast.unparse(argument).rpartition(".")[2] for argument in arguments}:
                    unsupervised.append(f"{file}:{call.lineno}")
    assert [location for location in unsupervised if not location.startswith(background.__file__)] == []


def test_background_loop_is_restarted_after_a_gevent_timeout_but_not_after_kill(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(background, "RESTART_DELAY", 0)
    runs = []

    def loop() -> None:
        runs.append(None)
        if len(runs) == 1:
            raise gevent.Timeout
        gevent.getcurrent().kill()

    background.spawn(loop).get()
    assert len(runs) == 2

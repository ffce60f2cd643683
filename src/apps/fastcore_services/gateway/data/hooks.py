"""Runs functions of the operator's own in one worker: each call in a greenlet, within its time."""

import logging
import traceback
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import gevent
import gevent.event
import gevent.lock

from fastcore import proxy as engine
from fastcore._internal.descriptors import raise_file_limit
from fastcore.hooks import Answer, Request, Response
from fastcore.metrics import Metrics
from fastcore.proxy import HookCall, Proxy, RouteHooks
from fastcore.reactor import Reactor
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.hook_import import import_hook
from fastcore_services.gateway.config.hooks import Hooks, HookSettings
from fastcore_services.gateway.config.json_transforms import JsonChanges
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.data.json_body import JsonEditor
from fastcore_services.gateway.data.json_threads import JsonThreads

log = logging.getLogger("fastcore.gateway")


Step = tuple[str, Callable[[Any], Any]]
#: `hooks.timeout` does not apply to these steps, because they may wait for the transforms of other clients.
JSON_STEPS = ("request_json", "response_json")


class TooLong(Exception):
    """A call took longer than it may."""


class QueueTimeoutError(Exception):
    """A call did not start in time, because too many other calls of its hook were running."""


@dataclass(frozen=True)
class Function:
    name: str
    seconds: float
    steps: list[Step]
    fallback: "Function | None"
    """Runs on the original message if `steps` fail."""


class HookRunner:
    """Functions have numbers that stay for the life of the worker; routes name them by these."""

    def __init__(self, settings: HookSettings, reactor: Reactor, proxy: Proxy, metrics: Metrics, prefix: str):
        self._folder = settings.folder
        self._functions: list[Function] = []
        self._numbers: dict[tuple[object, ...], int] = {}
        self._editors: dict[str, JsonEditor] = {}
        self._json_threads = JsonThreads()
        self._failures = {
            why: metrics.counter(f"{prefix}_hook_failures", "Calls of functions that failed", reason=why)
            for why in ("raised", "timeout")
        }
        # Any call may open a socket, so the limit on open files bounds the running calls of each hook.
        permits = raise_file_limit() // 8
        self._permits: dict[str, gevent.lock.Semaphore] = defaultdict(lambda: gevent.lock.Semaphore(permits))
        self._line = gevent.event.Event()
        self._hooks = engine.Hooks(reactor, self._line.set, waiting=settings.waiting)
        proxy.use_hooks(self._hooks)
        self._greenlet = background.spawn(self._run)

    def stop(self) -> None:
        self._greenlet.kill(block=False)

    def route(self, route: Route) -> RouteHooks | None:
        """Return the route's Python steps, or None if it has none. Raises ValueError if a hook cannot be found."""
        hooks, requests, responses = route.hooks or Hooks(), route.request_json, route.response_json
        request_json: list[Step] = [("request_json", self._editor(requests).request)] if requests else []
        response_json: list[Step] = [("response_json", self._editor(responses).response)] if responses else []
        first, last = self._steps(hooks.on_request) + request_json, response_json + self._steps(hooks.on_response)
        if not first and not last:
            return None
        # `on_failure: pass` skips a failed hook, but must never skip a JSON transform.
        falls_back = hooks.on_failure == "pass" and bool(requests or responses)
        return RouteHooks(
            request=self._number(first, hooks.timeout, request_json if falls_back else None),
            response=self._number(last, hooks.timeout, response_json if falls_back else None),
            request_body=max(hooks.request_body, requests.max_bytes if requests else 0),
            response_body=max(hooks.response_body, responses.max_bytes if responses else 0),
            passes=hooks.on_failure == "pass" and not falls_back,
        )

    def _steps(self, name: str | None) -> list[Step]:
        return [(name, import_hook(name, self._folder))] if name is not None else []

    def _editor(self, changes: JsonChanges) -> JsonEditor:
        """The same for the same changes, whichever route and configuration they are of."""
        return self._editors.setdefault(changes.model_dump_json(), JsonEditor(changes, self._json_threads.run))

    def _number(self, steps: list[Step], timeout: int, fallback: list[Step] | None) -> int | None:
        """Return the number under which the engine calls `steps`. Routes with the same steps share it."""
        if not steps:
            return None
        key = (tuple(steps), timeout, None if fallback is None else tuple(fallback))
        if key not in self._numbers:

            def function(steps: list[Step], fallback: Function | None) -> Function:
                names = ", ".join(name for name, _ in steps)
                return Function(names, timeout / 1000, steps, fallback)

            self._functions.append(function(steps, None if fallback is None else function(fallback, None)))
            self._numbers[key] = len(self._functions) - 1
        return self._numbers[key]

    def _run(self) -> None:
        while True:
            self._line.wait()
            self._line.clear()
            while (call := self._hooks.take()) is not None:
                gevent.spawn(self._call, call)

    def _call(self, call: HookCall) -> None:
        function = self._functions[call.function]
        if not self._try(function, call) and (function.fallback is None or not self._try(function.fallback, call)):
            call.fail()

    def _try(self, function: Function, call: HookCall) -> bool:
        """Run `function` and complete the call. Log a failure and return False instead."""
        try:
            self._settle(function, call)
            return True
        except QueueTimeoutError:
            self._failures["timeout"].inc()
            log.warning("%s did not start within %g s: too many calls are running", function.name, function.seconds)
        except TooLong:
            self._failures["timeout"].inc()
            log.warning("%s took longer than %g s", function.name, function.seconds)
        except Exception as error:
            self._failures["raised"].inc()
            place = traceback.extract_tb(error.__traceback__)[-1]  # a line each, for there may be one for each request
            what = f"{type(error).__name__}: {error}"
            log.error("%s failed at %s:%s: %s", function.name, place.filename, place.lineno, what)
        return False

    def _settle(self, function: Function, call: HookCall) -> None:
        make = Response if call.response else Request
        message = make(call.head, call.body, client=call.client, user=call.subject.decode("latin-1") or None)
        for name, step in function.steps:
            if name in JSON_STEPS:
                returned = step(message)
            else:
                # With one deadline for the wait and the call, an overload would leave no call enough time to finish.
                if not self._permits[name].acquire(timeout=function.seconds):
                    raise QueueTimeoutError
                try:
                    if call.cancelled:
                        call.fail()
                        return
                    with gevent.Timeout(function.seconds, TooLong):
                        returned = step(message)
                finally:
                    self._permits[name].release()
            if isinstance(returned, Answer) and not call.response:
                call.answer(returned.text(), returned.body)
                return
            if returned is not None:
                raise TypeError(f"it returned {type(returned).__name__}; a function changes what it is given")
        if message.changed:
            call.change(message.text(), (call.body is not None and message.body) or b"")
        else:
            call.go_on()

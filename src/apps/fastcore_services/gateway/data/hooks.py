"""Runs Python hooks and JSON transforms in one worker. Each call has its own greenlet, except a small transform."""

import logging
import traceback
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

import gevent

from fastcore._internal import proxy as engine
from fastcore._internal.descriptors import raise_file_limit
from fastcore._internal.proxy import HookCall, Proxy, RouteHooks
from fastcore.hooks import DirectResponse, Request, Response
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore_services.common.process import process_log
from fastcore_services.common.runtime.budget import Permits, account_of
from fastcore_services.gateway.config.hook_import import import_hook
from fastcore_services.gateway.config.hooks import Hooks, HookSettings
from fastcore_services.gateway.config.json_transforms import JsonTransforms
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.data.json_body import JsonEditor
from fastcore_services.gateway.data.json_threads import JsonThreads

log = logging.getLogger("fastcore.gateway")


Step = tuple[str, Callable[..., Any] | JsonEditor]

# The response bodies that a JSON transform must see, by its `other_types`.
RESPONSE_TYPES = {None: "possible_json", "detect": "possible_json", "pass": "json", "refuse": "all"}


class HookTimeoutError(Exception):
    """A hook call exceeded `hooks.timeout`."""


class QueueTimeoutError(Exception):
    """A hook call timed out before it could start, because the hook was at its limit of concurrent calls."""


@dataclass(frozen=True)
class Pipeline:
    """The steps that a route runs in order on a request or a response: its Python hook, its JSON transform, or both."""

    seconds: float
    steps: list[Step]
    fallback: Pipeline | None
    """The pipeline to run on the unmodified request or response if one of `steps` fails. None means no fallback."""
    editor: JsonEditor | None = None
    """The editor of the JSON transform, if that is the only step."""

    @property
    def name(self) -> str:
        return ", ".join(name for name, _ in self.steps)


class HookRunner:
    """Runs the Python hooks and JSON transforms that the proxy engine requests.

    The steps to run on a route's requests, or on its responses, form a `Pipeline`. The engine requests a pipeline by
    its number, which stays valid for the lifetime of the worker.
    """

    def __init__(self, settings: HookSettings, reactor: Reactor, proxy: Proxy, metrics: Metrics, prefix: str):
        self._directory = settings.directory
        self._pipelines: list[Pipeline] = []
        self._numbers: dict[tuple[object, ...], int] = {}
        self._editors: dict[str, JsonEditor] = {}
        self._json_threads = JsonThreads()
        self._failures = {
            reason: metrics.counter(f"{prefix}_hook_failures", "Failed hook calls by reason", reason=reason)
            for reason in ("raised", "timeout")
        }
        # Limit the concurrent calls of each hook to an eighth of the open-file limit, because each call may open a
        # socket.
        permits = raise_file_limit() // 8
        self._permits: dict[str, Permits] = defaultdict(lambda: Permits(permits))
        proxy.use_hooks(engine.Hooks(reactor, self._start, max_pending=settings.PENDING_MAX))

    def route(self, route: Route) -> RouteHooks | None:
        """Register the route's hooks and JSON transforms, and return their settings for the proxy engine.

        Returns None if the route has neither. Raises ValueError if a hook cannot be imported.
        """
        hooks = route.hooks or Hooks()
        request_transforms = route.request_json
        response_transforms = route.response_json
        request_json: list[Step] = [("request_json", self._editor(request_transforms))] if request_transforms else []
        response_json: list[Step] = (
            [("response_json", self._editor(response_transforms))] if response_transforms else []
        )
        request_steps = self._steps(hooks.on_request) + request_json
        response_steps = response_json + self._steps(hooks.on_response)
        if not request_steps and not response_steps:
            return None
        # With `on_failure: pass`, a request or response is forwarded even if its hook fails. The route's JSON
        # transforms must then be run without the hook, or the sensitive fields that they remove would leak.
        falls_back = hooks.on_failure == "pass" and bool(request_transforms or response_transforms)
        request_body = hooks.request_body
        # Decide which bodies the engine buffers. A hook that reads the body needs all types, but a JSON transform
        # alone may let the other types pass.
        request_types: Literal["all", "json"] = "all"
        if request_transforms:
            request_body = max(request_body, request_transforms.max_bytes)
            if request_transforms.other_types == "pass" and not hooks.request_body:
                request_types = "json"
        response_body = hooks.response_body
        if response_transforms:
            response_body = max(response_body, response_transforms.max_bytes)
        return RouteHooks(
            request=self._register(request_steps, hooks.timeout, request_json if falls_back else None),
            response=self._register(response_steps, hooks.timeout, response_json if falls_back else None),
            request_body=request_body,
            response_body=response_body,
            fail_open=hooks.on_failure == "pass" and not falls_back,
            request_types=request_types,
            response_types=RESPONSE_TYPES[response_transforms.other_types]
            if response_transforms and not hooks.response_body
            else "all",
        )

    def _steps(self, name: str | None) -> list[Step]:
        return [(name, import_hook(name, self._directory))] if name is not None else []

    def _editor(self, transforms: JsonTransforms) -> JsonEditor:
        """Return the editor for `transforms`. Equal transforms share one editor across routes and reloads."""
        return self._editors.setdefault(transforms.model_dump_json(), JsonEditor(transforms, self._json_threads.run))

    def _register(self, steps: list[Step], timeout: int, fallback: list[Step] | None) -> int | None:
        """Register a pipeline of hooks and JSON transforms, and return the ID by which the proxy engine invokes it.

        Identical pipelines share an ID. Returns None if `steps` is empty. `timeout` is in milliseconds, and `fallback`
        lists the steps to run instead if one of `steps` fails.
        """
        if not steps:
            return None
        key = (tuple(steps), timeout, None if fallback is None else tuple(fallback))
        if key not in self._numbers:
            on_failure = None if fallback is None else Pipeline(timeout / 1000, fallback, None)
            _, first_function = steps[0]
            has_one_step = len(steps) == 1
            # A JSON transform that is the only step is recorded, because it can run at once, without a greenlet.
            editor = first_function if has_one_step and isinstance(first_function, JsonEditor) else None
            self._pipelines.append(Pipeline(timeout / 1000, steps, on_failure, editor))
            self._numbers[key] = len(self._pipelines) - 1
        return self._numbers[key]

    def _start(self, call: HookCall) -> None:
        """Transform a small JSON body immediately, or else start a greenlet. This runs on the reactor."""
        editor = self._pipelines[call.function].editor
        edited = None
        # `body_start` is set only for a body that is too large to be buffered.
        if editor and call.body_start is None:
            body = call.body or b""
            edited = editor.edit_inline(call.head, body, call.response)
        if edited is None:
            gevent.spawn(self._call, call)
            return
        new_head, new_body = edited
        if new_body == body:
            call.proceed()
        else:
            call.change(new_head, new_body)

    def _call(self, call: HookCall) -> None:
        """Run the pipeline of `call`, and its fallback if that fails. If neither succeeds, the call fails."""
        process_log.request_fields.set(call.log_fields)
        pipeline = self._pipelines[call.function]
        if self._try_execute(pipeline, call):
            return
        if pipeline.fallback is None or not self._try_execute(pipeline.fallback, call):
            call.fail()

    def _try_execute(self, pipeline: Pipeline, call: HookCall) -> bool:
        """Run `pipeline` for `call` and return True. If it raises or times out, log the failure and return False."""
        try:
            self._execute(pipeline, call)
            return True
        except QueueTimeoutError:
            self._failures["timeout"].inc()
            log.warning(
                "hook %s did not start within %g s: too many calls of this hook are already running",
                pipeline.name,
                pipeline.seconds,
            )
        except HookTimeoutError:
            self._failures["timeout"].inc()
            log.warning("hook %s took longer than %g s", pipeline.name, pipeline.seconds)
        except Exception as error:
            self._failures["raised"].inc()
            # Log one line instead of a traceback, because a broken hook can fail on every request and flood the log.
            frame = traceback.extract_tb(error.__traceback__)[-1]
            description = f"{type(error).__name__}: {error}"
            log.error(
                "hook or JSON transform %s raised an exception at %s:%s: %s",
                pipeline.name,
                frame.filename,
                frame.lineno,
                description,
            )
        return False

    def _execute(self, pipeline: Pipeline, call: HookCall) -> None:
        """Run the steps of `pipeline` on the message of `call`, and pass the outcome to the proxy engine."""
        message_type = Response if call.response else Request
        message = message_type(call.head, call.body, client=call.client, user=call.subject.decode("latin-1") or None)
        for name, step in pipeline.steps:
            # `hooks.timeout` does not apply to a JSON transform, which may have to wait for a thread.
            if isinstance(step, JsonEditor):
                returned = _transform(step, call, message)
            else:
                # Wait until the hook is below its concurrency limit. Waiting and running have separate timeouts. With a
                # shared timeout, calls would use it up in the queue under overload, and none would finish.
                client = account_of(call.client)
                if not self._permits[name].acquire(client, pipeline.seconds):
                    raise QueueTimeoutError
                try:
                    if call.cancelled:
                        call.fail()
                        return
                    with gevent.Timeout(pipeline.seconds, HookTimeoutError):
                        returned = step(message)
                finally:
                    self._permits[name].release(client)
            if isinstance(returned, DirectResponse) and not call.response:
                call.respond(returned.text(), returned.body)
                return
            if returned is not None:
                raise TypeError(
                    f"the hook returned {type(returned).__name__}; it must modify its argument in place and "
                    "return None (only a request hook may return a DirectResponse)"
                )
        if message.changed:
            body = None if call.body is None else message.body
            call.change(message.text(), body or b"", wrote_headers=message.headers._written)
        else:
            call.proceed()


def _transform(editor: JsonEditor, call: HookCall, message: Request | Response) -> DirectResponse | None:
    """Apply a JSON transform to `message`. Return the response that refuses a request, or None."""
    oversized_start = call.body_start
    if oversized_start is not None:
        # A response that is too large to buffer cannot be edited. This raises unless it needs no transform.
        editor.response(Response(call.head, oversized_start), is_complete=False)
    elif call.body is not None:
        if isinstance(message, Request):
            return editor.request(message)
        editor.response(message)
    return None

"""The steps of one attempt of a job. See `Context.step`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from fastcore_client._internal import step_delivery
from fastcore_client._internal.operation import Operation
from fastcore_client._internal.step_events import StepEvents, detach, drop_events
from fastcore_client._internal.values import ValuePathError
from fastcore_client._shared.requests import to_json
from fastcore_client.codecs import Decoder, Encoder
from fastcore_client.commands import from_json
from fastcore_client.errors import RejectedError, SerializationError, StepError, TooLargeError
from fastcore_client.job import STEPS_MAX
from fastcore_client.options import check_name
from fastcore_client.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore_client.app import App


class Steps:
    """`replay` writes the stream events of a step that is skipped."""

    def __init__(self, app: "App", job: ReceivedJob, replay: Callable[[list[bytes]], None]):
        self._app = app
        self._job = job
        self._task = app.tasks[job.jobtype]
        self._results = {checkpoint.name: checkpoint.result for checkpoint in job.checkpoints}
        self._used: set[str] = set()
        self._finished_earlier = set(self._results)
        self._replay = replay
        self.events = StepEvents()

    @contextmanager
    def enter(self, name: str) -> Iterator[bool]:
        """Reserve the name, and yield whether the step has yet to run. If it fails, the task may try it again."""
        check_name(name, "a step's name")
        if name in self._used:
            raise StepError(f"the step {name!r} has already run in this attempt; give each step its own name")
        if len(self._used) >= STEPS_MAX:
            raise StepError(f"a job must have at most {STEPS_MAX} steps; process several items in each step")
        self._used.add(name)
        if name in self._finished_earlier:
            self._finished_earlier.remove(name)
            if events := self.events.restore(self._results[name]):
                self._replay(events)
        try:
            with self.events.recording(name):
                yield name not in self._results
        except BaseException:
            self._used.remove(name)
            raise

    def finish(self, name: str, result: Any) -> None:
        """Record what a step's function has returned. From now on, this attempt does not call it again."""
        codec_name = self._job.custom.get("codec", self._task.job_options.codec)
        encoder = Encoder(self._task.signature.types, codec_name and self._app.codec(codec_name))
        try:
            encoded = encoder.encode(result)
            if codec_name is not None:
                encoded = encoder.tag_packed(codec_name, encoded)
            # A round trip through JSON gives this attempt the same value that a later one would receive.
            encoded = from_json(to_json(encoded))
        except ValuePathError as error:
            raise StepError(error.describe(f"the result of step {name!r} cannot be stored", "result")) from None
        except SerializationError as error:
            raise StepError(f"the result of step {name!r} cannot be stored: {error}") from None
        stored = self.events.attach(name, encoded)
        step_delivery.keep(self._job, name, stored)
        self._results[name] = stored

    def store_op(self, name: str) -> Operation[None]:
        """Wait until the broker has stored the result of a finished step."""
        try:
            try:
                yield from self._send_op(name)
            except TooLargeError:
                yield from self._store_without_events_op(name)
        except RejectedError as error:
            del self._results[name]  # A task that tries the step again must not continue as if it were stored.
            if isinstance(error, TooLargeError):
                raise StepError(f"the result of step {name!r} cannot be stored: {error}") from None
            raise

    def _store_without_events_op(self, name: str) -> Operation[None]:
        """Make room for a step's result by dropping the events of all steps, so that streaming never fails a job."""
        earlier = [each for each, stored in self._results.items() if each != name and drop_events(stored) != stored]
        for each in (*earlier, name):
            self._results[each] = drop_events(self._results[each])
            step_delivery.keep(self._job, each, self._results[each])
            yield from self._send_op(each)

    def _send_op(self, name: str) -> Operation[None]:
        return step_delivery.send_op(self._app.broker, (self._job.jid, self._job.token, name))

    def results(self) -> dict[str, Any]:
        return dict(self._results)

    def result(self, name: str) -> Any:
        """Decode a step's result. The attempt that ran the step thus gets the same value as later ones."""
        encoded, _ = detach(self._results[name])
        return Decoder(self._task.signature.types, self._app.codec).decode(encoded)[0]

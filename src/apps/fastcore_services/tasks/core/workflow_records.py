"""The records of a workflow, which are the same in both stores. Times are Unix milliseconds.

A workflow is a directed acyclic graph of steps, numbered in topological order. A step is a job, or a join that collects
the results of other steps. Each step has a `Definition`, which never changes, a small `Step` with its state, and an
output. Ending a step therefore writes only the small records of its successors.

Fields are serialized by position, so new fields must come last and have defaults.
"""

from collections.abc import Sequence
from typing import Literal, Protocol

from msgspec import Struct

from fastcore_services.tasks.core.finished import FinishedJob
from fastcore_services.tasks.core.timestamps import TIME_MAX

WorkflowState = Literal["running", "success", "failed", "cancelled"]
StepState = Literal["pending", "active", "success", "failed", "cancelled", "blocked", "skipped"]
"""An `active` step's job is in the store. A step is `blocked` if an earlier one has failed or was cancelled, and
`skipped` if it handles a failure that has not occurred.
"""
BROKEN: tuple[StepState, ...] = ("failed", "cancelled")


class Workflow(Struct, array_like=True):
    """The progress of a workflow as a whole."""

    id: str
    name: str
    created: int
    starts: int
    """The earliest start time of any step."""
    size: int
    """The number of steps, including joins."""
    result_step: int
    """The step whose result is the workflow's result."""
    jobs: int
    """The number of steps that are jobs."""
    keep: int
    """Milliseconds for which the workflow is kept after it has finished."""
    dedupe: int = 0
    """Milliseconds after its success during which its id stays in use."""
    token: str = ""
    """The `custom.enqueue_token` of the request that created it, or a random one if a push had none."""
    active: int = 0
    succeeded: int = 0
    """The numbers of jobs in these states."""
    failed: int = 0
    removed: int = 0
    """The numbers of required steps that have failed, and that were cancelled."""
    has_result: bool = False
    is_cancelled: bool = False
    """Whether the workflow itself was cancelled, which is final."""
    backlog: list[int] = []
    """The steps that must be started, or cancelled, but did not fit into the last transaction."""
    updated: int = 0
    resumed: int = 0
    wake_at: int | None = None
    """When maintenance must continue with the backlog or, if there is none, delete the workflow."""

    @property
    def state(self) -> WorkflowState:
        if self.has_result:
            return "success"
        if self.failed and not self.is_cancelled:
            return "failed"
        return "cancelled" if self.is_cancelled or self.removed else "running"

    @property
    def is_finished(self) -> bool:
        """Whether nothing more will run, unless the workflow is resumed."""
        return not self.active and not self.backlog

    @property
    def is_resumable(self) -> bool:
        """Whether a step has failed or was cancelled, and the workflow can still succeed."""
        return bool(self.failed or self.removed) and not self.is_cancelled

    @property
    def holds_id(self) -> bool:
        """Whether a job with this id must be refused, because the workflow runs or can be resumed."""
        return self.is_resumable or not self.is_finished

    @property
    def blocks_until(self) -> int:
        """The time until which another workflow with this id is a duplicate, or -1 if it is an error."""
        if self.is_resumable or (self.is_cancelled and not self.is_finished):
            return -1
        if not self.is_finished:
            return TIME_MAX
        return self.updated + self.dedupe if self.has_result and self.dedupe else 0


class Definition(Struct, array_like=True):
    """What a step runs, and its edges."""

    job: bytes
    """The job's JSON as submitted. It is empty for a join."""
    after: list[int]
    """The steps that must succeed first."""
    watches: int | None = None
    """For a callback, the step that must have ended first, with any outcome."""
    on_failure: bool = False
    """Whether the callback runs only if the watched step has not succeeded."""
    successors: list[int] = []
    is_empty_join: bool = False
    """Whether this is the join of an empty group. It only waits for `after`, and collects nothing."""
    takes_result: bool = False
    """Caches the job's `custom.takes_result`."""


class Step(Struct, array_like=True):
    """The state of one step."""

    jid: str
    """The job's id. It is empty for a join, like `jobtype`."""
    jobtype: str
    waits: int
    """The number of predecessors that have not ended."""
    updated: int
    is_required: bool = False
    """Whether the workflow's result depends on this step. It does not depend on callbacks."""
    state: StepState = "pending"
    was_enqueued: bool = False
    cause: int | None = None
    """For a blocked step, the failed or cancelled step that blocks it."""
    output_bytes: int = 0
    """The size of the output, which is the JSON of the step's result or failure."""
    finished: FinishedJob | None = None
    """Describes the step's job after it has been deleted."""


class WorkflowReader(Protocol):
    """Reads a store's workflow records. The lists that it returns are in the order of `numbers`."""

    def workflow(self, id: str) -> Workflow | None: ...

    def steps(self, id: str, numbers: Sequence[int]) -> list[Step]: ...

    def definitions(self, id: str, numbers: Sequence[int]) -> list[Definition]: ...

    def outputs(self, id: str, numbers: Sequence[int]) -> list[bytes]: ...

    def find_steps(self, jids: Sequence[str]) -> dict[str, tuple[str, int, Step]]:
        """Return the workflow id, number and state of the most recent step with each of these job ids, if any."""

    def job_states(self, jids: Sequence[str], now: int) -> dict[str, str]:
        """Return the states, as in `Track`, of those of these jobs that exist."""

    def page(self, before: tuple[int, str] | None, limit: int) -> list[Workflow]:
        """Return workflows in descending order of (creation time, id), starting below `before`."""

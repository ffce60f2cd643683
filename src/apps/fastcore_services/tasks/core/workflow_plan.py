"""Validation of a submitted workflow, which is a job of the type WORKFLOW_JOBTYPE whose arguments are its steps."""

from collections import Counter
from typing import Annotated

import msgspec
from msgspec import Meta, Raw, Struct
from msgspec.structs import replace

from fastcore_client._shared.job_options import DEFAULT_PRIORITY, Custom
from fastcore_client.job import WORKFLOW_BYTES_MAX, WORKFLOW_STEPS_MAX, new_jid
from fastcore_services.tasks.core.job import DEFAULT_RETRIES, RESERVE_SECONDS, InvalidJobError, Job, read_job, to_json
from fastcore_services.tasks.core.workflow_records import Definition, Step, Workflow

KEEP_SECONDS = 86_400
"""Default number of seconds for which a finished workflow is kept."""
_WORKFLOW_OPTIONS = ("track", "dedupe_for", "enqueue_token", "enqueue_token_ttl")

Number = Annotated[int, Meta(ge=0)]


class _WireStep(Struct, forbid_unknown_fields=True):
    job: dict[str, Raw] | None = None
    join: list[Number] | None = None
    after: Number | None = None
    on_end: Number | None = None
    on_failure: Number | None = None


class _WireSteps(Struct):
    args: list[_WireStep]


class _WireOptions(Struct):
    result: Number | None = None
    name: Annotated[str, Meta(max_length=1000)] = ""


_read_steps = msgspec.json.Decoder(_WireSteps).decode
_read_wire_options = msgspec.json.Decoder(_WireOptions).decode
_members = msgspec.json.Decoder(dict[str, Raw]).decode
_read_custom = msgspec.json.Decoder(dict[str, Raw] | None).decode


class Plan(Struct):
    """The initial records of a valid workflow."""

    workflow: Workflow
    steps: list[Step] = []
    definitions: list[Definition] = []
    jobs: dict[int, Job] = {}
    """The job of each step that has one, without the result that it will receive."""
    chosen_ids: list[str] = []
    """The job ids that the producer has set."""

    def copy(self) -> Plan:
        """Return a copy whose workflow and steps can be modified."""
        return replace(self, workflow=replace(self.workflow), steps=[replace(step) for step in self.steps])


def read_plan(envelope: Job) -> Plan:
    """Parse the workflow that the job `envelope` describes. Raises InvalidJobError if it is invalid."""
    size = len(envelope.members) + len(envelope.custom)
    if size > WORKFLOW_BYTES_MAX:
        raise InvalidJobError(f"a workflow must have at most {WORKFLOW_BYTES_MAX} bytes, not {size}")
    try:
        steps = _read_steps(b"{%b}" % envelope.members).args
        wire_options = _read_wire_options(b"{%b}" % envelope.custom)
    except msgspec.DecodeError as error:
        raise InvalidJobError(f"invalid workflow: {error}") from None
    if not 1 <= len(steps) <= WORKFLOW_STEPS_MAX:
        raise InvalidJobError(f"a workflow must have 1 to {WORKFLOW_STEPS_MAX} steps, not {len(steps)}")
    result_step = len(steps) - 1 if wire_options.result is None else wire_options.result
    if result_step >= len(steps):
        raise InvalidJobError(
            f"custom.result must be the number of a step, from 0 to {len(steps) - 1}, not {result_step}"
        )
    options = _read_options(envelope)
    dedupe_seconds = options.dedupe_for or 0
    token_ttl = options.enqueue_token_ttl if options.enqueue_token else 0
    # The workflow's record is what detects duplicates and resent requests, so it must outlast both of those periods.
    keep_seconds = max(options.track_seconds or KEEP_SECONDS, dedupe_seconds, token_ttl)
    _check_joins(steps)
    job_count = sum(step.job is not None for step in steps)
    workflow = Workflow(
        id=envelope.jid,
        name=wire_options.name,
        created=envelope.enqueued,
        starts=envelope.run_at,
        size=len(steps),
        result_step=result_step,
        jobs=job_count,
        keep=keep_seconds * 1000,
    )
    workflow.dedupe = dedupe_seconds * 1000
    workflow.token = options.enqueue_token or ""
    plan = Plan(workflow)
    for number, step in enumerate(steps):
        try:
            _add_step(plan, number, step)
        except (InvalidJobError, msgspec.DecodeError) as error:
            raise InvalidJobError(f"invalid workflow step in `$.args[{number}]`: {error}") from None
    id_counts = Counter([workflow.id, *plan.chosen_ids])
    [(jid, count)] = id_counts.most_common(1)
    if count > 1:
        raise InvalidJobError(f"a workflow and its jobs must have distinct ids, but {count} have the id {jid!r}")
    plan.steps[result_step].is_required = True
    required = _mark_required(plan)
    requires_callback = any(plan.definitions[number].watches is not None for number in required)
    if requires_callback:
        raise InvalidJobError("a workflow's result step must not be, or come after, a step with on_end or on_failure")
    return plan


def step_job(definition: Definition, jid: str, workflow_id: str, argument: bytes) -> bytes:
    """Return the JSON of a step's job. If the job sets `custom.takes_result`, `argument` becomes its first argument."""
    members = _members(definition.job)
    custom = _read_custom(members.get("custom", b"null")) or {}
    # The workflow's own token identifies a resent request. A step's token would prevent resuming that step.
    custom.pop("enqueue_token", None)
    custom["workflow_id"] = Raw(to_json(workflow_id))
    members |= {"jid": Raw(to_json(jid)), "custom": Raw(to_json(custom))}
    if bytes(custom.get("takes_result", b"")) == b"true":
        own_args = bytes(members["args"]).strip()[1:-1].strip()  # The array without its brackets.
        separator = b"," if own_args else b""
        members["args"] = Raw(b"[%b%b%b]" % (argument, separator, own_args))
    return to_json(members)


def _check_joins(steps: list[_WireStep]) -> None:
    """Raise InvalidJobError if a step is joined more than once.

    A join stores a copy of its members' results. If joins could share members, each could double the stored bytes.
    """
    joins: Counter[int] = Counter()
    for step in steps:
        joins.update(step.join or ())
    for member, count in joins.most_common(1):
        if count > 1:
            raise InvalidJobError(f"a step must be joined at most once, but step {member} is joined {count} times")


def _read_options(envelope: Job) -> Custom:
    """Return a workflow's options. Raise InvalidJobError if it sets one that applies only to a job."""
    only_for_jobs = set(Custom.__struct_fields__).difference(_WORKFLOW_OPTIONS)
    job_options = _members(b"{%b}" % envelope.custom).keys() & only_for_jobs
    fields = envelope.queue, envelope.retry, envelope.priority, envelope.reserve
    default_fields = "default", DEFAULT_RETRIES, DEFAULT_PRIORITY, RESERVE_SECONDS
    if job_options or fields != default_fields:
        field = f"custom.{min(job_options)}" if job_options else "queue, retry, priority or reserve_for"
        raise InvalidJobError(f"a workflow must not set {field}; set it on the jobs of its steps")
    return envelope.options


def _add_step(plan: Plan, number: int, wire: _WireStep) -> None:
    """Validate step `number` and append it to `plan`. Raises InvalidJobError."""
    watched = [other for other in (wire.on_end, wire.on_failure) if other is not None]
    after = [] if wire.after is None else [wire.after]
    has_one_action = (wire.job is None) != (wire.join is None)
    is_join_mixed = wire.join and (after or watched)
    if not has_one_action or len(watched) > 1 or is_join_mixed:
        raise InvalidJobError(
            "a step must have either `job` or `join`, and not both `on_end` and `on_failure`; a `join` that is not "
            "empty must be the only field"
        )
    watches = watched[0] if watched else None
    definition = Definition(job=b"", after=wire.join or after, watches=watches, on_failure=wire.on_failure is not None)
    definition.is_empty_join = wire.join == []
    predecessors = [*definition.after, *watched]
    if any(other >= number for other in predecessors):
        raise InvalidJobError(f"a step must refer only to earlier steps, not to step {max(predecessors)}")
    for other in predecessors:
        plan.definitions[other].successors.append(number)
    step = Step(jid="", jobtype="", waits=len(predecessors), updated=plan.workflow.created)
    if wire.job is not None:
        # An id that the producer has set overrides the generated one.
        job = read_job(to_json({"jid": new_jid(), **wire.job}), plan.workflow.created)
        options = job.options
        if job.is_workflow:
            raise InvalidJobError("a step's job must not be a workflow")
        # The job receives either the result of the step in `after`, or the failure of the step in `on_failure`.
        if options.takes_result and not after and wire.on_failure is None:
            raise InvalidJobError("custom.takes_result requires `after` or `on_failure`")
        definition.takes_result = options.takes_result
        if "jid" in wire.job:
            plan.chosen_ids.append(job.jid)
        step.jid = job.jid
        step.jobtype = job.jobtype
        definition.job = to_json(wire.job)
        plan.jobs[number] = job
        # Keep the workflow for at least as long as clients may ask for the status of this step.
        plan.workflow.keep = max(plan.workflow.keep, options.track_seconds * 1000)
    plan.steps.append(step)
    plan.definitions.append(definition)


def _mark_required(plan: Plan) -> list[int]:
    """Mark the predecessors of required steps as required, and return the numbers of all required steps."""
    required = []
    # Steps refer only to earlier ones, so one pass from the end reaches all indirect predecessors.
    for number in reversed(range(len(plan.steps))):
        if plan.steps[number].is_required:
            required.append(number)
            for other in plan.definitions[number].after:
                plan.steps[other].is_required = True
    return required

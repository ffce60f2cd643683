"""The conditions that the task queue watches for. Each has an entry in the runbook."""

from fastcore_services.common.problems.conditions import CRITICAL, WARNING, ConditionTable, Layer

CONDITIONS = ConditionTable("tasks")
_add = CONDITIONS.add

READ_ONLY = _add(
    "TasksReadOnly",
    CRITICAL,
    Layer.DEPENDENCY,
    "Repair the disk, and restart the broker. No acknowledged job is lost.",
    is_local=True,
)
STORE_FULL = _add(
    "TasksStoreFull", CRITICAL, Layer.DEPENDENCY, "Add workers, delete jobs, or raise `limits.jobs` and send HUP."
)
STORE_NEARLY_FULL = _add(
    "TasksStoreNearlyFull", WARNING, Layer.DEPENDENCY, "Add workers, delete jobs, or raise `limits.jobs` and send HUP."
)
NO_WORKERS = _add(
    "TasksNoWorkers",
    CRITICAL,
    Layer.SERVICE,
    "Start a worker, or add the queue to a worker's `--queue`. If its name is misspelt, correct the producer.",
    after=25,
)
PAUSED_TOO_LONG = _add(
    "TasksQueuePausedTooLong", WARNING, Layer.SERVICE, "If that is not intended, resume it in the console.", after=3600
)
JOB_STUCK = _add(
    "TasksJobStuck",
    WARNING,
    Layer.SERVICE,
    "Cancel the job in the console if it hangs. If it is meant to take that long, give its task a `timeout`.",
)
WORKERS_LOST = _add(
    "TasksWorkersLost",
    WARNING,
    Layer.SERVICE,
    "Check whether the workers run out of memory, or are killed before their `--grace` has passed.",
)
FAILING = _add(
    "TasksFailing",
    WARNING,
    Layer.SERVICE,
    "The console has the tracebacks. To save the remaining retries, pause the queue until the task is fixed.",
)
BACKLOG_OLD = _add(
    "TasksBacklogOld",
    CRITICAL,
    Layer.SYMPTOM,
    "Add workers, raise the queue's limit, or speed up the task.",
    after=30,
)
BACKLOG_GROWING = _add(
    "TasksBacklogGrowing",
    WARNING,
    Layer.SYMPTOM,
    "Add workers, raise the queue's limit, or speed up the task.",
    after=5,
)
DEAD_JOBS_INCREASING = _add(
    "TasksDeadJobsIncreasing",
    WARNING,
    Layer.SYMPTOM,
    "They will not run again by themselves. Fix the cause, and retry them from the console's Dead page.",
    after=15,
)

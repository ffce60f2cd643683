"""The named constants of the store's SQL, where `:NAME` stands for the literal of the constant with that name.

The names are replaced before PostgreSQL sees the text. The planner therefore gets literals, which it needs in order to
use the partial indexes, and a name costs nothing at run time. The stored functions keep the values with which they were
defined, so changing one needs a migration.
"""

import functools
import re

from fastcore_client._shared.job_options import NAME_MAX
from fastcore_client.job import WORKFLOW_JOBTYPE, WORKFLOW_STEPS_MAX
from fastcore_services.tasks.core import lifecycle
from fastcore_services.tasks.core.job import RETRIES_MAX, SMALL_JOB_BYTES
from fastcore_services.tasks.core.timestamps import TIME_MAX

KEYED = 256
"""What is added to the priority of a lane for jobs with fairness keys. It is a bit that no priority has."""
CONFLICT_SQLSTATE = "FC001"
"""The SQLSTATE with which a function reports that a precondition no longer holds."""
RETRYING = "r"
UNPARKED_EARLY = "u"
"""The kinds of waiting jobs that `count_jobs` counts separately. No row has these states."""

_CONSTANTS: dict[str, str | int | tuple[str, ...]] = {
    # The states of a job. A tuple is a set of states, for use after IN.
    "WAITING": lifecycle.WAITING,
    "PARKED": lifecycle.PARKED,
    "TAKEN": lifecycle.TAKEN,
    "LEASED": lifecycle.LEASED,
    "CANCELLED": lifecycle.CANCELLED,
    "DEAD": lifecycle.DEAD,
    "QUEUED": (lifecycle.WAITING, lifecycle.PARKED),
    "CLAIMED": (lifecycle.TAKEN, lifecycle.LEASED, lifecycle.CANCELLED),
    "RUNNING": (lifecycle.LEASED, lifecycle.CANCELLED),
    "RETRYING": RETRYING,
    "UNPARKED_EARLY": UNPARKED_EARLY,
    # The second keys of the advisory locks. The package's docstring says what each protects.
    "FLOORS_LOCK": 0,
    "CLAIMS_LOCK": 1,
    "TURNS_LOCK": 2,
    "KEYED": KEYED,
    "NAME_MAX": NAME_MAX,
    "RETRIES_MAX": RETRIES_MAX,
    "SMALL_JOB_BYTES": SMALL_JOB_BYTES,
    "WORKFLOW_JOBTYPE": WORKFLOW_JOBTYPE,
    "WORKFLOW_STEPS_MAX": WORKFLOW_STEPS_MAX,
    # The values of `blocks_until` with which a workflow holds its id.
    "WORKFLOW_FAILED": -1,
    "WORKFLOW_UNFINISHED": TIME_MAX,
    "CONFLICT": CONFLICT_SQLSTATE,
    # A bound that no id and no size reaches.
    "UNBOUNDED": 1 << 62,
    # A snapshot in which no transaction is visible, because 3 is the first transaction id.
    "EMPTY_SNAPSHOT": "3:3:",
    # How much of a job's id the inbox keeps. It is more than a valid id has, so that a longer one stays invalid.
    "INBOX_JID_MAX": 256,
    # The most jobs that one call parks.
    "PARK_MAX": 1000,
    # The most turns without jobs that one call of `take_turns` deletes.
    "STALE_TURNS_MAX": 1000,
    # How far the time of a call may lag behind that of a call which has reached the database first. See `unpark_jobs`.
    "OVERTAKING_MS": 1000,
}
_NAME = re.compile(r"(?<![:\w]):([A-Z][A-Z_]+)\b")


@functools.lru_cache(maxsize=1024)
def expand_constants(sql: str) -> str:
    """Replace each `:NAME` in `sql` with its literal. Raises KeyError for an unknown name."""
    return _NAME.sub(lambda match: _literal(_CONSTANTS[match[1]]), sql)


def _literal(value: str | int | tuple[str, ...]) -> str:
    if isinstance(value, int):
        return str(value)
    if isinstance(value, tuple):
        return f"({', '.join(map(_literal, value))})"
    if "fastcore" in value:  # That word would be taken for the schema's name and replaced, so it is split.
        return "('{}')".format(value.replace("fastcore", "fast' || 'core"))
    return f"'{value}'"

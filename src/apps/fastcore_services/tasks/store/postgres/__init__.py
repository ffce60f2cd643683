"""The PostgreSQL job store, which many brokers can share.

The tables are in `migrations/`, the current stored functions in `sql/`, the names that SQL uses in `constants.py`, and
the decision logic in Python. The invariants below hold after every transaction, whatever the number of brokers and the
order in which their calls arrive. tests/tasks/support/postgres_invariants.py checks them.

Jobs:

- A job is one row, so all brokers agree on its state. A lease starts with the claim of a WAITING job, or with the
  insertion of a job that a blocked fetch would have claimed next. Such a handover counts as a claim in the rules below.
- Concurrency control is optimistic. Python decides from rows that it has read without locks, and each change carries
  its preconditions (see `changes.py`). If one no longer holds, nothing changes, and the caller reads again.
- Each statement is one transaction, so a stalled broker holds no lock, and a change is durable when its call returns.
- Scans start at floors. No WAITING job is due before the floor of its lane, unless it is purged. No claimed or PARKED
  job has a token below the respective floor in `token_floors`. A job below a floor would never be found.

Admission:

- A claim makes a job TAKEN if it or its queue has a limit. It becomes LEASED only in a change that increments the
  `version` of each of those limits from the value at which Python found capacity. No limit is therefore exceeded.
- A limit's row is not cleaned up while one of its jobs is TAKEN, because a new row could repeat that `version`.
- Running jobs are counted in `jobs`, from the limit's `since`. No running job of the limit has a lower token.
- Parking only saves scans, and unparking grants nothing, so unparking too many jobs is harmless. A broker unparks jobs
  after it has freed capacity, and the leader's sweep makes up for one that crashes first. No job stays parked forever.

Purges:

- A WAITING or PARKED job whose `id` is at most its queue's `last_id` in `purges` counts as deleted. It is not claimed.
- A purge spares every job that is pushed after it has started, or that was running or dead then. Such a job gets a
  higher `id` when it begins to wait.
- The row in `purges` is deleted only after the jobs that it covers.

Lock order:

1. Advisory locks come before all row locks, so that waiting for one cannot deadlock. `fence` is the exception: it locks
   its worker's row first, which no claim waits for.
   - FLOORS_LOCK is shared by whatever makes a job WAITING, and exclusive to raise a floor or to start a purge.
   - CLAIMS_LOCK is shared by claims. It is exclusive to wait for them, and to raise the floors of the tokens.
   - TURNS_LOCK only improves fairness, so it may be taken later, and is given up after a timeout.
2. `change` locks rows in this order: leader, schedules, limits, inbox, existing jobs, uniqueness keys, new jobs,
   receipts, tracks, workflows. Within a section, it sorts the rows of all but the inbox and the jobs.
3. Claims, parking and turns skip locked rows instead of waiting.

Two changes can still deadlock if they share several jobs, or rows that two sections lock, such as released and acquired
uniqueness keys. PostgreSQL then aborts one after a second, and the pool repeats it.

The functions also follow these rules:

- A plan must suit every table size, because the tables swing between empty and millions of rows, and functions keep
  their cached plans. (They do so even behind a pooler, where prepared statements do not work.) Rows are therefore
  fetched by key and never by a join, and key lookups avoid a constant `state`, which would make the planner choose a
  partial index.
- Sequential scans are disabled. That inflates the cost of the unavoidable scans of small tables enough to trigger JIT
  compilation, which takes 0.3 s, so JIT is disabled too.
- User data is passed as a JSON string or in Base64, never as nested JSON. PostgreSQL rejects some valid JSON (escaped
  NUL characters), which would fail every request in the same call.
"""

from fastcore_services.tasks.store.postgres.store import PostgresStore as PostgresStore

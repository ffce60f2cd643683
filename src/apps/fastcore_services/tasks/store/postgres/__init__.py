"""The PostgreSQL job store, which many brokers can share.

The tables are in `migrations/`, the current stored functions in `sql/`, and the decision logic in Python. Concurrency
control is optimistic: each change carries its preconditions (see `changes.py`), and the caller rereads and retries if
they no longer hold. Each operation is one call and one transaction, so a stalled broker holds no lock.

The functions follow these rules:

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

"""The PostgreSQL job store, which many brokers can share.

Tables and stored functions are in `migrations/`, and the decision logic is in Python. Concurrency control is
optimistic: each change carries its preconditions (see `changes.py`), and the caller rereads and retries if they no
longer hold.
"""

from fastcore_services.tasks.store.postgres.store import PostgresStore as PostgresStore

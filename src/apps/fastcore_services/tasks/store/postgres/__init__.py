"""Jobs in a PostgreSQL database that many brokers share.

What there is and what is done with it in one go lies in `migrations`; what is decided, in Python. Each change is one
call and says what it was decided on (`changes`): when that has changed meanwhile, nothing happens, and it is decided
anew.
"""

from fastcore_services.tasks.store.postgres.store import PostgresStore as PostgresStore

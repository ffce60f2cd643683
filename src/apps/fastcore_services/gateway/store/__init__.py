"""The gateways' database: configuration versions, consumers, revocations and usage, in SQLite or PostgreSQL.

Each subject is a module of functions that take a `Session`. Both databases run the same SQL, so they differ only in
`sqlite.py` and `postgres.py`. Gateways never read the store for a request. They follow its journals; see `journal.py`.
"""

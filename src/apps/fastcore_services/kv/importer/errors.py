"""The error that stops an import."""


class ImportFailedError(Exception):
    """The import cannot continue. The message says why, and what to do."""


def describe_key(db: int, name: bytes) -> str:
    """Return a printable, possibly shortened name of a key, with its database."""
    return f"{repr(name[:100])[1:]}{'...' * (len(name) > 100)} (database {db})"

"""The error with which the broker refuses a request."""


class RejectedError(Exception):
    """The store rejected an operation.

    `code` is NOTUNIQUE (another job holds the unique key), DUPLICATE (the job was already enqueued), IDINUSE (the job
    id is taken), FULL (a capacity limit was reached), STALE (the worker no longer holds the lease) or ERR (any other
    reason).
    """

    def __init__(self, code: str, text: str):
        super().__init__(text)
        self.code = code

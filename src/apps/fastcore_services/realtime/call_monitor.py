"""The metrics and the error log of one webhook."""

import contextlib
import time
from collections.abc import Iterator

from fastcore_services.realtime.admission import ClientLeftError, OverloadedError
from fastcore_services.realtime.core.codes import INTERNAL, CommandError, DisconnectError
from fastcore_services.realtime.failure_log import FailureLog
from fastcore_services.realtime.metrics import RealtimeMetrics


class CallMonitor:
    """Reports the calls of one webhook. `name` labels its metrics, and `source` names it in the log."""

    def __init__(self, metrics: RealtimeMetrics, name: str, source: str):
        self._outcomes = metrics.backend_calls(name)
        self._duration = metrics.backend_duration(name)
        self._source = source
        self._failures = FailureLog()

    def log_failure(self, failure: Exception) -> None:
        self._failures.record(self._source, failure)

    @contextlib.contextmanager
    def observe(self) -> Iterator[None]:
        """Record the duration and the outcome of a call. Log overload, which would otherwise look like a refusal."""
        began = time.monotonic()
        outcome = "failed"
        try:
            yield
            outcome = "succeeded"
        except OverloadedError as error:
            outcome = "overloaded"
            self.log_failure(error)
            raise
        except ClientLeftError:
            outcome = "abandoned"
            raise
        except (CommandError, DisconnectError) as rejection:
            # The error INTERNAL means that the call has failed. Any other is the application's decision.
            if isinstance(rejection, DisconnectError) or rejection.error.code != INTERNAL.code:
                outcome = "refused"
            raise
        finally:
            self._outcomes[outcome].inc()
            self._duration.observe(time.monotonic() - began)

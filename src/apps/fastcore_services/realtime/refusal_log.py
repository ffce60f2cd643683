"""The log of rejected handshakes, connections, commands, server API calls and editors, rate-limited per reason."""

import logging
import re
import time
from collections import Counter
from collections.abc import Callable

log = logging.getLogger("fastcore.realtime.refusals")

WINDOW_SECONDS = 10
LINES_PER_REASON = 10  # Lines per window and worker. Further refusals with that reason are only counted.
REASONS_PER_CODE = 32  # Distinct reasons that are tracked per window for one action and code. The rest share a limit.
TEXT_MAX = 300

# The parts of a reason that a client can vary: quoted strings and numbers.
_VALUES = re.compile(r"""(?<!\w)(?:'(?:[^'\\]|\\.?)*+'?|"(?:[^"\\]|\\.?)*+"?|\d+)""")
_JWT = re.compile(r"eyJ[\w-]{8,}+(?:\.[\w-]*+)*")


class RefusalLog:
    """Logs refusals at level INFO. Each reason has its own limit, so that a flood of one reason hides no other."""

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._window_end = 0.0
        self._counts: dict[tuple[str, int], Counter[str]] = {}

    def record(
        self, action: str, code: int, reason: str, *, address: str, level: int = logging.INFO, **fields: str
    ) -> None:
        """Log that `action`, such as "subscribe", was refused with an error code, close code or HTTP status.

        Args:
            reason: The specific cause. Values from the client must be quoted with `!r`, so that the rate limit treats
                all variants as one reason.
            level: A level above INFO, if the cause is a fault of the server that an operator must fix.
            fields: Identify the request, for example `user`, `client`, `channel` or `room`. Empty values are omitted.
        """
        level = max(level, logging.INFO)
        if not log.isEnabledFor(level):
            return
        self.flush_if_due()
        counts = self._counts.setdefault((action, code), Counter())
        # Reasons that differ only in the client's values share one limit.
        pattern = _VALUES.sub("*", reason)[:TEXT_MAX]
        if pattern not in counts and len(counts) >= REASONS_PER_CODE:
            pattern = "other reasons"
        counts[pattern] += 1
        if counts[pattern] <= LINES_PER_REASON:
            named = {name: _sanitize(value) for name, value in {"address": address, **fields}.items() if value}
            extra = {"fields": {"action": action, "code": code, **named}}
            log.log(level, "%s refused: %s", action, _sanitize(reason), extra=extra)

    def flush_if_due(self) -> None:
        """Call `flush` if the current window has ended."""
        if self._clock() >= self._window_end:
            self.flush()

    def flush(self) -> None:
        """Log how many refusals were suppressed for each reason, and start a new window."""
        window = self._counts
        self._counts = {}
        self._window_end = self._clock() + WINDOW_SECONDS
        for (action, code), counts in window.items():
            for pattern, count in counts.items():
                suppressed = count - LINES_PER_REASON
                if suppressed > 0:
                    extra = {"fields": {"action": action, "code": code, "suppressed": suppressed}}
                    log.info("%s refused %d more times: %s", action, suppressed, _sanitize(pattern), extra=extra)


def _sanitize(text: str) -> str:
    """Truncate `text`, mask anything that looks like a JWT, and escape characters that could forge a log line."""
    shown = _JWT.sub("[token]", text[:TEXT_MAX])
    if len(text) > TEXT_MAX:
        shown += "..."
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in shown)

"""Hooks that Schemathesis loads in its own process."""

from typing import Any
from urllib.parse import urlencode

import schemathesis

QUERY_BYTES_MAX = 4000


@schemathesis.hook
def filter_case(context: Any, case: Any) -> bool:
    """Skip a request that the HTTP server would refuse with 414 before the control plane sees it."""
    return len(urlencode(case.query or {}, doseq=True, errors="replace")) <= QUERY_BYTES_MAX

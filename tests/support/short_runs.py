"""Shortens randomized tests in `make test`, which sets FASTCORE_SHORT. `make test-full` runs them at their full size."""

import math
import os

IS_SHORT = bool(os.environ.get("FASTCORE_SHORT"))


def runs(full: int) -> int:
    """Return the number of repetitions of a randomized test: `full`, or a quarter of it in a short run."""
    return math.ceil(full / 4) if IS_SHORT else full

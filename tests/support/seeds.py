"""The seed of randomized tests. It is fixed by default, so that a failure points at the change and not at a new input."""

import contextlib
import os
import random
from collections.abc import Iterator
from unittest import mock

SEED = int(os.environ.get("FASTCORE_SEED", "0"))


@contextlib.contextmanager
def fixed_hash_keys() -> Iterator[None]:
    """Give the tables created in the block the same hash keys in every run, so that no collision occurs by chance."""
    with mock.patch("os.urandom", random.Random(0).randbytes):
        yield

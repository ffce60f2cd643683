"""The seed of randomized tests. It is fixed by default, so that a failure points at the change and not at a new input."""

import os

SEED = int(os.environ.get("FASTCORE_SEED", "0"))

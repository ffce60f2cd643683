"""The seed of randomized tests. It is fixed by default, so that a failure points at the change and not at a new input.

FASTCORE_SEED=N selects another seed. FASTCORE_SEED=random draws a new one and also lets Hypothesis search new examples.
"""

import os
import secrets

EXPLORE = os.environ.get("FASTCORE_SEED") == "random"
SEED = secrets.randbelow(2**32) if EXPLORE else int(os.environ.get("FASTCORE_SEED", "0"))

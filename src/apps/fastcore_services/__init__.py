"""The four services (gateway, tasks, realtime and kv) and the `fastcore` command."""

import sys

INITIAL_SYS_PATH = tuple(sys.path)
"""The module search path before any settings, such as a hooks directory, have extended it."""

"""Rate and concurrency limits, including quotas shared through Redis."""

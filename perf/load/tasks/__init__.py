"""Load tests of the task queue."""

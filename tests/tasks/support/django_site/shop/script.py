"""A module that must never be imported on behalf of a job."""

raise AssertionError("a job has imported a script")

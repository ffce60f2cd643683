"""The job functions of test_applications.py."""

from rq import get_current_job


def add(a: int, b: int) -> int:
    return a + b


def fail_once() -> int:
    """Fail on the first attempt. On the second, return the number of retries left."""
    job = get_current_job()
    assert job is not None and job.retries_left is not None
    if job.retries_left == 2:
        raise ValueError("the first try fails")
    return job.retries_left

"""What ends a job whose time is over."""


class SoftTimeLimit(Exception):
    """Raised in a task when its `timeout` has passed. It may clean up, and has some seconds for it; then its process is
    killed. Under asyncio the task is cancelled instead."""

    def __init__(self) -> None:
        super().__init__("its time was over (timeout=)")

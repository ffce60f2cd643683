"""Worker handoff on reload: old workers keep serving until a new worker is ready.

gunicorn stops the old workers right after it forks the new ones, which still have to import the application. New
connections would wait in the listen backlog during that time. To avoid this, worker generations are numbered in the
shared region, where a stopping worker can check whether a newer generation is serving. This also covers a SIGUSR2
upgrade, because the new master attaches the same region.
"""

import os

from fastcore.shm import Region

__all__ = ["Handoff"]

# Indexes of three 32-bit values in shared memory: the number of the newest set of workers, the number of the newest set
# that accepts connections, and the process ID of the gunicorn master.
CURRENT, SERVING, MASTER = range(3)


class Handoff:
    """Tracks worker generations in shared memory. A generation is the set of workers of one startup or reload.

    No lock is needed, because only gunicorn masters begin a generation and each value is written atomically.
    """

    def __init__(self, region: Region) -> None:
        self._words = region.section("succession", 64).cast("I")

    def begin(self) -> int:
        """Record that a startup or reload is creating a new generation of workers, and return that generation's number.

        The gunicorn master calls this before it forks those workers.
        """
        self._words[MASTER] = os.getpid()
        self._words[CURRENT] += 1
        return self._words[CURRENT]

    def current(self) -> int:
        """Return the number of the newest set of workers. It starts at 0, and each startup or reload increments it."""
        return self._words[CURRENT]

    def mark_serving(self, generation: int) -> None:
        """Record that a worker of `generation` is accepting connections."""
        if self._words[SERVING] < generation:
            self._words[SERVING] = generation

    def has_pending_successor(self, generation: int) -> bool:
        """Return whether replacements for the workers of `generation` are still starting.

        A generation is the set of workers of one startup or reload. The result is True if a live gunicorn master has
        begun a later generation, none of whose workers is serving yet.
        """
        return self._words[CURRENT] > max(generation, self._words[SERVING]) and _is_alive(self._words[MASTER])


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)  # Signal 0 only checks whether the process exists.
    except ProcessLookupError:
        return False
    except PermissionError:  # It exists, but belongs to another user.
        return True
    return True

"""What a supervisor is to run."""

from typing import Literal

from msgspec import Struct

from fastcore.logformat import LogFormat, LogLevel

Pool = Literal["processes", "threads", "greenlets", "asyncio"]


class Group(Struct, frozen=True, kw_only=True):
    """Children that are alike."""

    queues: tuple[str, ...] = ()
    """The first that has a job comes first. None: those of the App's tasks that no other group has."""
    pool: Pool = "processes"
    slots: int = 1
    """Jobs that a child runs at a time."""
    least: int = 1
    most: int = 1
    """Children. With more than `least` the broker is asked how many it needs."""


class Settings(Struct, frozen=True, kw_only=True):
    app: str
    """module:name"""
    groups: tuple[Group, ...]
    broker: str | None = None
    """Broker URLs, separated by commas, that replace those of the App."""
    wait: float = 5.0
    """Seconds that 19 of 20 jobs may wait, where the number of children is not fixed."""
    grace: float = 25.0
    """Seconds that jobs have when the worker is told to stop: docker and Kubernetes kill after 10 and 30."""
    timeout: float = 15.0
    """Seconds of silence after which the broker gives the jobs of a child to others; 3 at least."""
    cleanup: float = 10.0
    """Seconds between SoftTimeLimit and the end of the child."""
    max_jobs: int | None = None
    """After so many a child is replaced."""
    max_memory: int | None = None
    """Bytes; a child that has more is replaced when its jobs have ended."""
    kill_memory: int | None = None
    """Bytes; a child that has more is killed."""
    health: tuple[str, int] | None = None
    """Host and port of /livez, /readyz, /metrics."""
    log_level: LogLevel = "info"
    log_format: LogFormat = "auto"
    ca: str | None = None
    """PEM file: who may have signed the broker's certificate, if the system does not trust them. An App's `tls=` is for
    its children alone, for the supervisor does not load it."""
    certificate: str | None = None
    """PEM file: what the supervisor shows a broker that wants certificates, with its key."""
    reload: bool = False
    """Children are replaced when a file below this folder changes."""

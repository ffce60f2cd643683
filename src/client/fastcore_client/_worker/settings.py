"""Settings of `fastcore worker`."""

from typing import Literal

from msgspec import Struct

from fastcore_client._shared.logformat import LogFormat, LogLevel

Pool = Literal["processes", "threads", "greenlets", "asyncio"]


class GroupConfig(Struct, frozen=True, kw_only=True):
    """The configuration of a group of identical child processes."""

    queues: tuple[str, ...] = ()
    """Queues to fetch from. If empty, all of the App's queues that no other group serves."""
    excluded_queues: tuple[str, ...] = ()
    """The queues that other groups serve."""
    weights: dict[str, int] | None = {}
    """The queues' weights in the round-robin, 1 by default. None selects strict order instead."""
    pool: Pool = "processes"
    slots: int = 1
    """Concurrent jobs per child."""
    min_children: int = 1
    max_children: int = 1
    """Autoscaling is enabled if this exceeds `min_children`."""
    has_default_size: bool = False
    """Whether this is the main group, has the processes pool, and no flag has given their number."""


class Settings(Struct, frozen=True, kw_only=True):
    app: str
    """The App's import path, as `module:attribute`."""
    groups: tuple[GroupConfig, ...]
    broker: str | None = None
    """Broker URLs, separated by commas, that replace those of the App."""
    grace: float = 25.0
    """Seconds that running jobs get to finish at shutdown.

    Keep it below the platform's time until SIGKILL, which defaults to 10 s in Docker and 30 s in Kubernetes.
    """
    heartbeat_timeout: float = 15.0
    """Seconds without a heartbeat after which the broker requeues a child's jobs. At least 3."""
    cleanup_timeout: float = 10.0
    """Seconds between interrupting a timed-out or cancelled job and killing the child."""
    max_jobs: int | None = None
    """Number of jobs after which a child is replaced."""
    max_memory: int | None = None
    """Resident bytes of a child and its subprocesses above which it is replaced after its next job."""
    kill_memory: int | None = None
    """Resident bytes of a child and its subprocesses above which it is killed."""
    health: tuple[str, int] | None = None
    """Host and port of /livez, /readyz, /metrics."""
    health_tls: str | None = None
    """PEM file with the certificate and private key of these endpoints."""
    log_level: LogLevel = "info"
    log_format: LogFormat = "auto"
    ca: str | None = None
    """PEM file with the CA certificates that the supervisor process uses to verify the broker."""
    certificate: str | None = None
    """PEM file with the supervisor's client certificate and private key."""
    reload: bool = False
    """Whether to replace the children when a Python file under `reload_dir` changes."""
    reload_dir: list[str] | None = None
    """The directories to watch. None means the working directory."""

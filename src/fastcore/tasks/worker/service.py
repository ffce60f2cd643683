"""A supervisor with what it has beside it."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from fastcore.tasks.worker.scaler import Scaler
from fastcore.tasks.worker.settings import Settings
from fastcore.tasks.worker.supervisor import Supervisor

if TYPE_CHECKING:
    from fastcore.tls import ServerContext


def serve(settings: Settings, health_tls: "Callable[[], ServerContext | None]" = lambda: None) -> int:
    """Run the supervisor until it is stopped, and return the exit status. See `health.serve` for `health_tls`.

    Raises:
        OSError: The health address cannot be bound, or a certificate file cannot be read.
    """
    supervisor = Supervisor(settings)
    if settings.health is not None:
        from fastcore.tasks.worker import health  # Loads gevent and the HTTP server.

        health.serve(supervisor, *settings.health, health_tls)
    for team in supervisor.teams:
        if team.group.least < team.group.most:
            Scaler(team, settings.wait).start()
    return supervisor.run()

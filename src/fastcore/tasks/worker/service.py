"""A supervisor with what it has beside it."""

from fastcore.tasks.worker import health
from fastcore.tasks.worker.scaler import Scaler
from fastcore.tasks.worker.settings import Settings
from fastcore.tasks.worker.supervisor import Supervisor


def serve(settings: Settings) -> int:
    """Until it is told to stop. Returns an exit status. Raises OSError: the address for health cannot be had, a
    file with certificates not be read."""
    tls = health.tls_context(settings)
    supervisor = Supervisor(settings)
    server = None if settings.health is None else health.serve(supervisor, *settings.health, tls)
    for team in supervisor.teams:
        if team.group.least < team.group.most:
            Scaler(team, settings.wait).start()
    try:
        return supervisor.run()
    finally:
        if server is not None:
            server.shutdown()
            server.server_close()

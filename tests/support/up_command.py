"""The command line of a `fastcore up` that does not compete with other tests for the services' default ports."""

import sys

from tests.support.ports import free_ports

SCRIPT = """
import sys
from fastcore_services.cli.main import main
from fastcore_services.cli.commands import up
up.ServiceAddresses.__new__.__defaults__ = tuple(up.Address("127.0.0.1", port) for port in {ports})
sys.exit(main())
"""


def up_command(listen: int, control: int) -> list[str]:
    """Return the command, given the two ports of the gateway."""
    script = SCRIPT.format(ports=free_ports(7))
    return [sys.executable, "-c", script, "up", f"--listen=127.0.0.1:{listen}", f"--control=127.0.0.1:{control}"]

"""What the workers of one stock gunicorn master share, and how the first worker of a generation prepares it."""

import itertools
import logging
import os
import pickle
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from gunicorn.config import Config
from gunicorn.sock import create_sockets

from fastcore_services import listening
from fastcore_services.addresses import collide
from fastcore_services.exits import UNAVAILABLE, CommandError
from fastcore_services.gunicorn_app import BACKLOG, Plan
from fastcore_services.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.stock_gunicorn.fd_store import StoreContents
from fastcore_services.stock_gunicorn.options import load_settings
from fastcore_services.units import Address, parse_address

log = logging.getLogger("fastcore")

BIND_SECONDS = 3.0  # The workers and the fd store of a killed master take up to a second to notice.


@dataclass
class SharedState:
    """The state that the fd store holds. A generation is the set of workers forked between two reloads."""

    directory: str = ""
    """A private directory that is removed when the master exits."""
    reloads: int = -1
    """How many reloads the master had done when it forked the newest generation."""
    plan: bytes = b""
    """The pickled `Plan` of that generation. It stays pickled because a reload may bring new code."""
    workers: list[int] = field(default_factory=list)
    """The process IDs of that generation."""
    helper_addresses: Sequence[Address] = ()
    """The addresses that the helper processes of that generation bind for themselves."""
    failed: bool = False
    """A worker has reported that the service cannot start, and the master is shutting down."""
    region: int | None = None
    """The descriptor of the shared memory region."""
    listeners: dict[str, int] = field(default_factory=dict)
    """The descriptors of the listeners that gunicorn does not own, by address."""

    @classmethod
    def from_contents(cls, contents: StoreContents) -> Self:
        if not contents.data:
            return cls()
        state = cls(**pickle.loads(contents.data))  # noqa: S301 (the fd store runs as our user)
        received = iter(contents.descriptors)
        state.listeners = {address: next(received) for address in state.listeners}
        state.region = next(received, None)
        return state

    def to_contents(self) -> StoreContents:
        return StoreContents(pickle.dumps(vars(self)), self.directory, self.descriptors())

    def descriptors(self) -> list[int]:
        return [*self.listeners.values(), *([] if self.region is None else [self.region])]

    def close(self) -> None:
        """Close this process's copies of the descriptors."""
        for descriptor in self.descriptors():
            os.close(descriptor)

    def load_plan(self) -> Plan:
        plan: Plan = pickle.loads(self.plan)  # noqa: S301
        return plan

    def configure(self, service: ServiceDescriptor[Any], cfg: Config, bound: Sequence[Address]) -> None:
        """Read the settings, and bind the addresses that are new. After an error, the state is unchanged.

        Args:
            bound: The addresses that gunicorn listens on.

        Raises:
            InvalidSettings, FileError: The settings are wrong or cannot be read.
            CommandError: An address cannot be bound.
        """
        file = os.environ.get(service.config_variable)
        loaded, flags = load_settings(service, file, cfg, bound)
        held = [*map(parse_address, self.listeners), *bound]
        needed = [address for address in service.addresses(loaded.settings) if address not in held]
        helper_addresses = service.helper_addresses(loaded.settings)
        # The running helper processes release their addresses before the new ones start.
        needed += [new for new in helper_addresses if not any(collide(new, old) for old in self.helper_addresses)]
        try:
            _wait_until_free(needed)
        except CommandError:
            if self.plan:
                _reject_changed_host(needed, held)
            raise
        plan = service.make_plan(Launch(file, flags, is_reload=bool(self.plan), directory=Path(self.directory)))
        wanted = [address for address in plan.options["bind"] if parse_address(address) not in bound]
        listeners = {address: self.listeners.get(address) or _bind(address, cfg) for address in wanted}
        for descriptor in set(self.listeners.values()) - set(listeners.values()):
            os.close(descriptor)
        self.listeners, self.helper_addresses, self.plan = listeners, helper_addresses, pickle.dumps(plan)

    def bind_missing(self, cfg: Config, bound: Sequence[Address]) -> None:
        """Bind the running addresses that gunicorn gave up in a refused reload. Raises CommandError if one is taken."""
        for address in self.load_plan().options["bind"]:
            if address not in self.listeners and parse_address(address) not in bound:
                listening.probe([parse_address(address)])
                self.listeners[address] = _bind(address, cfg)
                log.warning("gunicorn cannot bind %s again; to revert --bind, restart instead of sending HUP", address)


def _reject_changed_host(needed: Sequence[Address], held: Sequence[Address]) -> None:
    for new, old in itertools.product(needed, held):
        if collide(new, old):
            raise CommandError(f"changing {old} to {new} needs a restart, because the addresses overlap", UNAVAILABLE)


def _wait_until_free(addresses: Sequence[Address]) -> None:
    deadline = time.monotonic() + BIND_SECONDS
    while True:
        try:
            return listening.probe(addresses)
        except CommandError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def _bind(address: str, master_cfg: Config) -> int:
    """Bind with gunicorn's own code, so that the socket has the same options as under the `fastcore` command."""
    cfg = Config()
    owner = {"user": os.geteuid(), "group": os.getegid()}  # of a Unix socket; the default is the master's user
    for name, value in {"bind": [address], "backlog": BACKLOG, "umask": master_cfg.umask, **owner}.items():
        cfg.set(name, value)
    try:
        (listener,) = create_sockets(cfg, log)
    except SystemExit:  # gunicorn has logged the reason.
        raise CommandError(f"cannot listen on {address}", UNAVAILABLE) from None
    log.info("Also listening at: %s", address)
    descriptor: int = listener.sock.detach()
    os.set_inheritable(descriptor, False)
    return descriptor

"""The settings, sockets and shared memory that workers share when they run under an unmodified gunicorn master.

The first worker after each start or reload prepares this state for the others.
"""

import logging
import os
import pickle
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from gunicorn.config import Config

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.common.process.listeners import bind, probe, probe_added
from fastcore_services.common.process.plan import WORKER_FAILED, Plan, verify_unchanged
from fastcore_services.common.process.process_directory import is_alive
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.common.process.stock_gunicorn.fd_store import StoreContents
from fastcore_services.common.process.stock_gunicorn.options import load_settings

log = logging.getLogger("fastcore")

# How long to wait for a listen address to become free. After a gunicorn master is killed, its workers and helper
# process keep the listening sockets open for up to a second.
BIND_SECONDS = 3.0


@dataclass
class SharedState:
    """The state that workers share through the fd store, a helper process that outlives them.

    A generation is the set of workers that gunicorn forks between two reloads.
    """

    directory: str = ""
    """A private directory that is removed when the master exits."""
    reloads: int = -1
    """The gunicorn master's reload count at the time when it forked the newest workers."""
    plan: bytes = b""
    """The active settings, as a pickled `Plan`. They are unpickled only when needed, because the classes that they
    refer to may have changed if fastcore was upgraded before a reload.
    """
    pending_plan: bytes = b""
    """The pickled `Plan` of a reload in progress. It is cleared once a new worker has started or has failed to
    start.
    """
    workers: list[int] = field(default_factory=list)
    """The PIDs of the workers forked since the last reload."""
    helper_addresses: Sequence[Address] = ()
    """The addresses on which the service's helper processes currently listen."""
    restart_only: Mapping[str, Any] = field(default_factory=dict)
    """The current values of the settings that a reload must not change, by dotted name."""
    failed: bool = False
    """A worker has reported that the service cannot start, and the master is shutting down."""
    refusal: str = ""
    """Why the last reload was refused, until a worker has copied that to the shared memory region."""
    region: int | None = None
    """The descriptor of the shared memory region."""
    listeners: dict[str, int] = field(default_factory=dict)
    """The descriptors of the listeners that gunicorn does not own, by address."""

    @classmethod
    def from_contents(cls, contents: StoreContents) -> Self:
        """Rebuild the state from the fd store's contents. An empty store gives the initial state."""
        if not contents.data:
            return cls()
        # Unpickling is safe, because the data comes from a helper process that runs as the same OS user.
        state = cls(**pickle.loads(contents.data))  # noqa: S301
        # The pickled descriptor numbers are the sender's. The received ones are in the order of `descriptors`.
        received = iter(contents.descriptors)
        state.listeners = {address: next(received) for address in state.listeners}
        state.region = next(received, None)
        return state

    def to_contents(self) -> StoreContents:
        return StoreContents(pickle.dumps(vars(self)), self.directory, self.descriptors())

    def descriptors(self) -> list[int]:
        descriptors = list(self.listeners.values())
        if self.region is not None:
            descriptors.append(self.region)
        return descriptors

    def close(self) -> None:
        """Close this process's file descriptors for the listening sockets and the shared memory region."""
        for descriptor in self.descriptors():
            os.close(descriptor)

    def load_plan(self) -> Plan:
        """Return the Plan (gunicorn options and callbacks) that the most recently started workers run with."""
        plan: Plan = pickle.loads(self.pending_plan or self.plan)  # noqa: S301
        return plan

    def forget_dead_workers(self, reloads: int) -> None:
        """Remove exited processes from `workers`. If a new worker of a reload in progress has exited, cancel that
        reload.

        `reloads` is the number of reloads that the master had performed when it forked the calling worker.
        """
        # With another count, the caller belongs to a different reload than the pending one.
        if self.pending_plan and reloads == self.reloads and not all(map(is_alive, self.workers)):
            self.roll_back(WORKER_FAILED)
        self.workers = [pid for pid in self.workers if is_alive(pid)]

    def configure(self, service: ServiceDescriptor[Any], cfg: Config, bound: Sequence[Address]) -> None:
        """Load the service's settings and bind any new addresses. On an error, the current settings stay active.

        Args:
            bound: The addresses that gunicorn listens on.

        Raises:
            InvalidSettingsError, FileError: The settings are wrong or cannot be read.
            CommandError: An address cannot be bound.
        """
        file = os.environ.get(service.config_variable)
        loaded, flags = load_settings(service, file, cfg, bound)
        held = [*map(parse_address, self.listeners), *bound]
        # `self.plan` is empty on the first start, and set during a reload.
        if not self.plan:
            _wait_until_free([address for address in service.addresses(loaded.settings) if address not in held])
        plan = service.plan(Launch(file, flags, is_reload=bool(self.plan), directory=Path(self.directory)))
        if self.plan:
            verify_unchanged(self.restart_only, plan.restart_only)
            probe_added([*plan.addresses, *plan.added_helper_addresses(self.helper_addresses)], held)
        for address in plan.addresses:
            if address not in held:
                self._bind(address, cfg)
        self.pending_plan = pickle.dumps(plan)
        if not self.plan:
            self.commit()
            plan.log_limits()

    def commit(self) -> None:
        """Complete a reload: make the pending settings the active ones, and close the listeners that they do not
        use.
        """
        plan = self.load_plan()
        self.plan = self.pending_plan
        self.pending_plan = b""
        self.helper_addresses = plan.helper_addresses
        self.restart_only = plan.restart_only
        self.close_unused_listeners()

    def roll_back(self, reason: str) -> None:
        """Abandon a reload: discard its settings, close the listeners bound for it, and log `reason`."""
        self.pending_plan = b""
        self.workers = []
        self.close_unused_listeners()
        self.refusal = reason
        self.load_plan().refuse_reload(reason)

    def close_unused_listeners(self) -> None:
        """Close the listening sockets whose addresses are not in the newest workers' settings."""
        for address in self.listeners.keys() - set(self.load_plan().options["bind"]):
            os.close(self.listeners.pop(address))

    def bind_missing(self, cfg: Config, bound: Sequence[Address]) -> None:
        """Reopen the listeners that gunicorn closed for a reload whose new settings were then rejected.

        `bound` holds the addresses that gunicorn still listens on. Raises CommandError if an address is in use.
        """
        for address in self.load_plan().addresses:
            if str(address) not in self.listeners and address not in bound:
                probe([address])
                self._bind(address, cfg)

    def _bind(self, address: Address, cfg: Config) -> None:
        descriptor = bind(address, cfg).sock.detach()
        self.listeners[str(address)] = descriptor
        os.set_inheritable(descriptor, False)
        log.info("Also listening at: %s", address)


def _wait_until_free(addresses: Sequence[Address]) -> None:
    """Wait for a killed predecessor to release `addresses`. Raises CommandError after BIND_SECONDS."""
    deadline = time.monotonic() + BIND_SECONDS
    while True:
        try:
            return probe(addresses)
        except CommandError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)

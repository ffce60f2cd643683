"""A group of identical children: how many there are, and in which order they are replaced."""

import random
import time

from fastcore_client._shared.broker_address import Address
from fastcore_client._worker.child_handle import ChildHandle
from fastcore_client._worker.job_table import FREE
from fastcore_client._worker.settings import GroupConfig
from fastcore_client._worker.template_handle import TemplateHandle

RETRY_DELAYS = 1.0, 30.0  # Initial and maximum seconds before a process that has failed to start is started again.
FORKS_MAX = 16  # Maximum number of requests that wait for the template. Each holds descriptors in its socket.


class Backoff:
    def __init__(self) -> None:
        self._pause = 0.0
        self.until = 0.0

    def fail(self) -> None:
        shortest, longest = RETRY_DELAYS
        self._pause = min(max(shortest, 2 * self._pause), longest)
        self.until = time.monotonic() + self._pause * random.uniform(0.5, 1.0)  # noqa: S311


class ProcessGroup:
    """The runtime state of a group.

    Children that are being replaced count against its limits. One further process may exist, so that a replacement can
    run its start hooks, but that process uses only the slots that its predecessor has freed.
    """

    def __init__(self, group: GroupConfig):
        self.group = group
        self.size = max(1, group.min_children)
        self.queues = group.queues
        self.brokers: list[Address] = []
        self.busy_slots = 0
        """The number of slots with a job, in the children that are not being replaced."""
        self.template: TemplateHandle | None = None
        """The template of new children."""
        self.loading: TemplateHandle | None = None
        """The template that replaces it once it has loaded the App."""
        self.load_reason = "start"
        """Why a new template is needed. Empty if none is."""
        self.load_backoff = Backoff()
        self.fork_backoff = Backoff()

    @property
    def name(self) -> str:
        return ",".join(self.queues) or "the App's queues"

    def needs_child(self, members: list[ChildHandle]) -> bool:
        """Return whether another child should start now. `members` has the group's children but the isolated ones."""
        serving_count = sum(not child.retire_reason for child in members)
        if serving_count >= self.size:
            return False
        max_children = self.group.max_children
        if any(child.retire_reason and not child.is_over_memory for child in members):
            max_children += 1  # A replacement may run its start hooks while its predecessor still exists.
        forking_count = sum(not child.pid for child in members)
        return len(members) < max_children and forking_count < FORKS_MAX and time.monotonic() >= self.fork_backoff.until

    def retire(self, members: list[ChildHandle]) -> None:
        """Stop the children that are no longer needed, and keep the running jobs within the group's concurrency."""
        current = [child for child in members if not child.retire_reason]
        if len(current) > self.size:
            # The children that hold the fewest jobs come last, and are retired first.
            current.sort(key=lambda child: child.table.count(FREE))
            while len(current) > self.size:
                current.pop().retire_reason = "scaling down"
        self.busy_slots = sum(child.busy_slots for child in current)
        ready_count = sum(child.is_ready for child in current)
        retiring = [child for child in members if child.retire_reason and not child.stop_requested]
        # A stopping child takes no new jobs, so one long job would keep all its other slots empty. A child with several
        # slots therefore stops only when its replacement is ready.
        may_all_stop = ready_count and self.group.slots == 1
        surplus = len(retiring) if may_all_stop else ready_count + len(retiring) - self.size
        for child in retiring[: max(0, surplus)]:
            child.stop()
        # While there is one process too many, the last child leaves as many slots empty as a predecessor still uses.
        lent_slots = 0
        if len(members) > self.group.max_children:
            lent_slots = min(child.slots_in_use for child in members if child.retire_reason)
        for child in current:
            child.table.lent[0] = lent_slots if child is current[-1] else 0

"""A group of identical children: how many there are, and in which order they are replaced."""

import logging
import random
import time

from fastcore_client._shared.broker_address import Address
from fastcore_client._worker.child_handle import ChildHandle
from fastcore_client._worker.job_table import FREE
from fastcore_client._worker.settings import GroupConfig
from fastcore_client._worker.template_handle import TemplateHandle

log = logging.getLogger("fastcore.tasks.worker")

RETRY_DELAYS = 1.0, 30.0  # Initial and maximum seconds before a process that has failed to start is started again.
FORKS_MAX = 16  # Maximum number of requests that wait for the template. Each holds descriptors in its socket.
# Maximum number of draining children beside each configured one. It bounds the memory that long jobs keep in use.
DRAINING_PER_CHILD = 3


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

    The jobs of all children, including those that are being replaced, never exceed the group's concurrency. There can
    be more processes than configured: one that runs its start hooks while its predecessor exists, and one for each
    draining child, whose free slots would otherwise stay empty until its longest job ends.
    """

    def __init__(self, group: GroupConfig):
        self.group = group
        self.size = max(1, group.min_children)
        self._max_children = group.max_children
        self.queues = group.queues
        self.brokers: list[Address] = []
        self._serving: list[ChildHandle] = []
        """The children that are not being replaced. The autoscaler's thread reads the list, so it is never modified."""
        self.template: TemplateHandle | None = None
        """The template of new children."""
        self.loading: TemplateHandle | None = None
        """The template that replaces it once it has loaded the App."""
        self.load_reason = "start"
        """Why a new template is needed. Empty if none is."""
        self.load_backoff = Backoff()
        self.fork_backoff = Backoff()
        self._is_blocked = False
        """Whether the limit on draining children prevents a replacement."""

    @property
    def name(self) -> str:
        return ",".join(self.queues) or "the App's queues"

    @property
    def busy_slots(self) -> int:
        """The number of slots that have a job now, in the children that are not being replaced."""
        return sum(child.busy_slots for child in self._serving)

    def adopt_default_size(self, processes: int | None) -> None:
        """Use the number of processes that the application's settings give, if any, unless a flag has set it."""
        if self.group.has_default_size:
            self.size = processes or self.group.max_children
            self._max_children = self.size
            if processes:
                log.info("the application's settings set the number of processes to %d", processes)

    def needs_child(self, members: list[ChildHandle]) -> bool:
        """Return whether another child should start now. `members` has the group's children but the isolated ones."""
        serving_count = sum(not child.retire_reason for child in members)
        if serving_count >= self.size:
            return False
        draining_max = DRAINING_PER_CHILD * self._max_children
        retiring_count = len(members) - serving_count
        draining_count = sum(child.is_draining for child in members)
        members_max = self._max_children + min(draining_count, draining_max)
        if retiring_count > draining_count:
            members_max += 1  # A replacement may run its start hooks while its predecessor still exists.
        has_room = len(members) < members_max
        self._set_blocked(draining_count > draining_max and not has_room, draining_count)
        forking_count = sum(not child.pid for child in members)
        return has_room and forking_count < FORKS_MAX and time.monotonic() >= self.fork_backoff.until

    @staticmethod
    def free_index(members: list[ChildHandle]) -> int:
        """Return the lowest index that no child has, apart from those that are being replaced."""
        taken = {child.index for child in members if not child.retire_reason}
        return min(set(range(len(taken) + 1)) - taken)

    def _set_blocked(self, is_blocked: bool, draining_count: int) -> None:
        if is_blocked and not self._is_blocked:
            log.warning(
                "%s: %d replaced child processes are still finishing their jobs, so no further one starts until one of "
                "them exits; raise --max-memory or --max-jobs, or give long jobs a queue with its own pool",
                self.name,
                draining_count,
            )
        self._is_blocked = is_blocked

    def retire(self, members: list[ChildHandle]) -> None:
        """Stop the children that are no longer needed, and keep the running jobs within the group's concurrency."""
        current = [child for child in members if not child.retire_reason]
        if len(current) > self.size:
            # The children that hold the fewest jobs come last, and are retired first.
            current.sort(key=lambda child: child.table.count(FREE))
            while len(current) > self.size:
                current.pop().retire_reason = "scaling down"
        self._serving = current
        ready_count = sum(child.is_ready for child in current)
        retiring = [child for child in members if child.retire_reason and not child.stop_requested]
        # A stopping child takes no new jobs, so one long job would keep all its other slots empty. A child with several
        # slots therefore stops only when its replacement is ready.
        may_all_stop = ready_count and self.group.slots == 1
        surplus = len(retiring) if may_all_stop else ready_count + len(retiring) - self.size
        for child in retiring[: max(0, surplus)]:
            child.stop()
        self._share_slots(members)

    def _share_slots(self, members: list[ChildHandle]) -> None:
        """Give the slots that no stopping child uses to the other children, the oldest first."""
        slots = self.group.slots
        free_slots = self._max_children * slots
        free_slots -= sum(child.busy_slots for child in members if child.stop_requested)
        for child in members:
            if not child.stop_requested:
                own_slots = min(slots, max(0, free_slots))
                child.table.lent[0] = slots - own_slots
                free_slots -= own_slots

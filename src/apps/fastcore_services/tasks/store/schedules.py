"""The schedule operations that both stores share."""

from collections.abc import Callable, Collection

from msgspec.structs import replace

from fastcore_services.tasks.core import declarations
from fastcore_services.tasks.core.cron import Schedule, ScheduleTable, put_schedule
from fastcore_services.tasks.store.interface import RejectedError


class SchedulesMixin:
    """Implements the schedule methods of `JobStore` on top of `_edit_schedules`."""

    def _edit_schedules(self, edit: Callable[[ScheduleTable], None], names: Collection[str] | None) -> ScheduleTable:
        """Call `edit` on a copy of the stored schedules, save its changes atomically, and return the previous ones.

        Args:
            edit: Must replace schedules instead of modifying them. It is called again if another broker changes them
                at the same time.
            names: The schedules that `edit` needs besides those declared in code, or None for all. This saves reading
                every schedule whenever a worker announces its own, as an application can have one per customer.
        """
        raise NotImplementedError

    def schedules(self) -> list[Schedule]:
        stored = self._edit_schedules(lambda table: None, None)
        return [schedule for _, schedule in sorted(stored.items()) if not schedule.retired]

    def set_schedule(self, schedule: Schedule, now: int, keep_pause: bool = False) -> None:
        """Create or replace a schedule, unless it is declared in code. `keep_pause` keeps an existing one's pause."""

        def edit(table: ScheduleTable) -> None:
            old = _visible(table, schedule.name)
            if old is not None and old.declared_by:
                raise RejectedError(
                    "ERR",
                    f"schedule {old.name!r} is declared in the code of the application {old.declared_by!r}; change it "
                    "there, or pause it and create a schedule with another name",
                )
            if old and keep_pause:
                put_schedule(table, replace(schedule, paused=old.paused), now)
            else:
                put_schedule(table, schedule, now)

        self._edit_schedules(edit, [schedule.name])

    def pause_schedule(self, name: str, paused: bool, now: int) -> bool:
        def edit(table: ScheduleTable) -> None:
            old = _visible(table, name)
            if old is not None:
                put_schedule(table, replace(old, paused=paused), now)

        return _visible(self._edit_schedules(edit, [name]), name) is not None

    def remove_schedule(self, name: str, now: int) -> bool:
        """Delete a schedule, and return whether it existed.

        One that is declared in code must be paused. It is then only retired, so that it is still paused if a worker
        declares it again.
        """

        def edit(table: ScheduleTable) -> None:
            old = _visible(table, name)
            if old is None:
                return
            if not old.declared_by:
                del table[name]
            elif old.paused:  # Only retire it, so that it is still paused if a worker declares it again.
                table[name] = replace(old, retired=now)
            else:
                raise RejectedError(
                    "ERR",
                    f"schedule {name!r} is declared in the code of the application {old.declared_by!r}; remove it "
                    "there or, if that application no longer runs, pause the schedule and then delete it",
                )

        return _visible(self._edit_schedules(edit, [name]), name) is not None

    def declare_schedules(self, manifest: declarations.Manifest, now: int) -> None:
        self._edit_schedules(lambda table: declarations.reconcile(table, manifest, now), manifest.names())


def _visible(table: ScheduleTable, name: str) -> Schedule | None:
    schedule = table.get(name)
    return None if schedule is None or schedule.retired else schedule

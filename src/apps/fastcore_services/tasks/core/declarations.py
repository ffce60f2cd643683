"""Reconciles the stored schedules with those that running workers declare in their code.

Each worker sends its application's manifest every two seconds. A stored schedule keeps every version that workers
declare, in order of first appearance, and follows the last one. An old worker that repeats its version therefore
changes nothing during a rolling deploy.

A worker that does not declare a version challenges it, and any worker that does declare it clears the challenge. A
version is dropped after GRACE_MS of uninterrupted challenges, and the schedule goes with its last version. Nothing
changes while no worker runs, and nothing is written while all workers agree.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from fastcore_client._shared.schedule_timing import NAME_MAX, is_valid_name
from fastcore_services.tasks.core.cron import Declaration, Schedule, ScheduleTable, put_schedule
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.core.workers import QUEUES_MAX

GRACE_MS = 10_000
CHALLENGE_GAP_MS = 5000
"""A challenge starts again after a longer gap, because the broker may have been down and unable to hear an answer."""
RETIRED_MS = 30 * 86_400_000
"""How long the pause of a removed schedule is kept, in case a rollback declares the schedule again."""
VERSIONS_MAX = 8
ENTRIES_MAX = 16

Name = Annotated[str, Meta(max_length=255)]


class DeclaredSchedule(Struct, forbid_unknown_fields=True):
    name: Annotated[str, Meta(min_length=1, max_length=NAME_MAX)]
    job: msgspec.Raw
    cron: str = ""
    tz: str = "UTC"
    every: int | None = None
    missed: int = 1


class Manifest(Struct, forbid_unknown_fields=True):
    """The payload of CRON DECLARE: all schedules that a worker's code declares."""

    app: Annotated[str, Meta(min_length=1, max_length=NAME_MAX)]
    schedules: Annotated[list[DeclaredSchedule], Meta(max_length=10_000)]
    queues: Annotated[list[Name], Meta(max_length=QUEUES_MAX)]
    """The queues that the worker serves."""
    entry: Name = ""
    """The import path from which the worker loaded the application."""

    def names(self) -> set[str]:
        """Return the names of the stored schedules that these declarations can take over or conflict with."""
        names = set()
        for schedule in self.schedules:
            names.add(schedule.name)
            names.add(f"{self.app}:{schedule.name}")
        return names


class _Keywords(Struct):
    kwargs: dict[str, msgspec.Raw] | None = None


class _Target(Struct):
    """The fields of a job template that determine which code runs it."""

    jobtype: str = ""
    queue: str = ""
    args: list[msgspec.Raw] = []
    custom: _Keywords | None = None


def reconcile(table: ScheduleTable, manifest: Manifest, now: int) -> None:
    """Apply a worker's manifest to `table`. Raises InvalidJobError if a schedule is invalid."""
    if len({declared.name for declared in manifest.schedules}) < len(manifest.schedules):
        raise InvalidJobError("the declared schedules must have distinct names")
    confirmed: dict[str, Declaration] = {}
    for declared in manifest.schedules:
        version = Declaration(manifest.app, declared.job, declared.cron, declared.tz, declared.every, declared.missed)
        try:
            stored_name = _declare(table, declared.name, version, manifest, now)
            confirmed[stored_name] = version
        except InvalidJobError as error:
            raise InvalidJobError(f"schedule {declared.name!r}: {error}") from None
    for schedule in list(table.values()):
        if schedule.retired and schedule.retired + RETIRED_MS <= now:
            del table[schedule.name]
        elif schedule.declarations and not schedule.retired:
            _challenge(table, schedule, confirmed.get(schedule.name), manifest, now)


def _declare(table: ScheduleTable, name: str, version: Declaration, manifest: Manifest, now: int) -> str:
    """Record that a running worker declares `version`, and return the name under which the schedule is stored."""
    # If an unrelated schedule has the plain name, this one is stored with the application's name as a prefix.
    qualified = f"{manifest.app}:{name}"
    if qualified in table and table[qualified].declared_by == manifest.app:
        name = qualified
    stored = table.get(name)
    is_known = stored is not None and any(version.matches(known) for known in stored.declarations)
    if not is_known:  # Validate a version only the first time that it is declared.
        version.applied_to(Schedule(name, version.job)).check(now)
    if stored is not None and not is_known and not _may_join(stored, version):
        if qualified in table or not is_valid_name(qualified):
            raise InvalidJobError("another schedule has this name; rename one of them")
        name = qualified
        stored = None
    stored = stored or Schedule(name, version.job)
    versions = [] if stored.retired else list(stored.declarations)
    # A known version is updated in its place, and a new one is appended, which makes it the one in effect.
    index = next((index for index, known in enumerate(versions) if version.matches(known)), len(versions))
    known = versions[index] if index < len(versions) else version
    versions[index : index + 1] = [  # At the end of the list, this slice assignment appends.
        replace(
            known,
            entries=_merge(known.entries, [manifest.entry], ENTRIES_MAX),
            queues=_merge(known.queues, manifest.queues, QUEUES_MAX),
            challenged=None,
        )
    ]
    _follow(table, stored, versions, now)
    return name


def _challenge(
    table: ScheduleTable, schedule: Schedule, confirmed: Declaration | None, manifest: Manifest, now: int
) -> None:
    """Challenge the versions of `schedule` that this worker replaces, and drop those challenged for GRACE_MS.

    A challenge marks a version as possibly obsolete. A worker that still declares the version clears the mark.

    `confirmed` is the version that the worker declares, if any. A schedule without versions is deleted, but a paused
    one is only retired, so that its pause is remembered.
    """
    kept = []
    for version in schedule.declarations:
        # A worker that declares the schedule replaces its other versions. One that does not declare it replaces only
        # the versions of the code that it succeeds.
        is_replaced = _succeeds(manifest, version) if confirmed is None else not confirmed.matches(version)
        if not is_replaced:
            kept.append(version)
            continue
        first_challenge, latest_challenge = version.challenged or (now, now)
        # Start again after a gap, because the broker may have been down and unable to hear an answer.
        if now - latest_challenge > CHALLENGE_GAP_MS:
            first_challenge = now
            latest_challenge = now
        if now - first_challenge < GRACE_MS:
            # Many workers may repeat a challenge. Record it at most once per second.
            if now - latest_challenge >= 1000:
                latest_challenge = now
            kept.append(replace(version, challenged=(first_challenge, latest_challenge)))
    if kept:
        _follow(table, schedule, kept, now)
    elif schedule.paused:
        table[schedule.name] = replace(schedule, retired=now)
    else:
        del table[schedule.name]


def _follow(table: ScheduleTable, schedule: Schedule, versions: list[Declaration], now: int) -> None:
    if versions != schedule.declarations or schedule.retired:
        updated = replace(schedule, declarations=versions[-VERSIONS_MAX:], retired=0)
        put_schedule(table, versions[-1].applied_to(updated), now)


def _succeeds(manifest: Manifest, version: Declaration) -> bool:
    """Return whether the sender of `manifest` does the work of the workers that declared `version`.

    Other workers of the application may load only some of its tasks, so their manifests prove nothing.
    """
    if manifest.app != version.app:
        return False
    if _target(version.job).queue in manifest.queues:  # The sender serves the queue of the schedule's job.
        return True
    # Otherwise, it must run the same entry point as one of those workers, and serve one of their queues.
    shares_a_queue = not set(manifest.queues).isdisjoint(version.queues)
    return manifest.entry in version.entries and shares_a_queue


def _may_join(stored: Schedule, version: Declaration) -> bool:
    """Return whether `version` describes the stored schedule, as opposed to another one with the same name."""
    if any(known.app == version.app for known in stored.declarations):
        return True
    # Either the application was renamed, or a schedule that was created at run time has been moved into the code.
    return _target(stored.job) == _target(version.job)


def _target(job: msgspec.Raw) -> _Target:
    try:
        target = msgspec.json.decode(job, type=_Target)
    except msgspec.ValidationError:  # Faktory clients may send null for a field.
        return _Target()
    return replace(target, queue=target.queue or "default", custom=target.custom or _Keywords())


def _merge(known: list[str], new: list[str], limit: int) -> list[str]:
    return list(dict.fromkeys([*known, *new]))[:limit]

"""Adds the usage of the old quotas to the store's current day and month.

For each old counter, the store remembers the highest value that it has imported, and a repeat adds only the excess. A
shared quota has one counter per consumer. Any other has one on each machine, and those add up.
"""

import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from fastcore._internal.proxy.meter import pack_batch
from fastcore_services.gateway.legacy import progress
from fastcore_services.gateway.legacy.quotas import PlanQuotas, Quota, QuotaFile, read_shared_units
from fastcore_services.gateway.legacy.state import Record
from fastcore_services.gateway.store import journal
from fastcore_services.gateway.store.database import Database, Session, chunks
from fastcore_services.gateway.store.usage import Batch

if TYPE_CHECKING:
    from fastcore_services.common.clients.redis import Client

BATCH = 1000  # Consumers per transaction.


class UsageImport:
    """Copies usage from `file` and, for shared quotas, from the keys with `prefix` in `redis`."""

    def __init__(self, database: Database, file: QuotaFile, redis: Client | None, prefix: str):
        self._database = database
        self._file = file
        self._redis = redis
        self._prefix = prefix

    def run(self, records: Iterable[Record], quotas_by_plan: Mapping[str, PlanQuotas]) -> int:
        """Import the usage of the consumers among `records`, and return the units that the month has gained."""
        by_plan = defaultdict(list)
        for record in records:
            if record.is_live and not record.is_key:
                by_plan[record.plan].append(record)
        total = 0
        for plan, quotas in quotas_by_plan.items():
            for consumers in chunks(by_plan[plan], BATCH):
                total += self._copy(quotas, consumers)
        return total

    def _copy(self, quotas: PlanQuotas, consumers: Sequence[Record]) -> int:
        # Redis is read first, so that it cannot hold up the transaction.
        of_month = self._read(quotas.month, consumers)
        of_day = self._read(quotas.day, consumers) if quotas.day else {}
        today = datetime.now(UTC).date()
        with self._database.writing() as session:
            journal.lock(session, "usage")
            month_units = self._take_excess(session, "month", quotas.month, of_month)
            day_units = self._take_excess(session, "day", quotas.day, of_day) if quotas.day else {}
            # A month is the sum of its days. What was not used today is booked on the first, where it counts only
            # towards the month. On the first itself, it belongs to the last month, and would exhaust a daily quota.
            earlier_units = {}
            if today.day > 1 or not quotas.day:
                for name in month_units.keys() | day_units.keys():
                    earlier_units[name] = month_units.get(name, 0) - day_units.get(name, 0)
            for day, units_by_name in (today, day_units), (today.replace(day=1), earlier_units):
                cost = quotas.month.limit.cost
                entries = [(name, units, units // cost) for name, units in units_by_name.items() if units]
                if entries:
                    journal.append(session, "usage", Batch(day, time.time(), pack_batch(entries)).encode())
        return sum(day_units.values()) + sum(earlier_units.values())

    def _read(self, quota: Quota, consumers: Sequence[Record]) -> dict[str, int]:
        """Return the units by name, for the consumers that have any."""
        counts = [self._file.units_of(quota, consumer) for consumer in consumers]
        if quota.limit.shared and self._redis:
            # The file then has what this machine knew of the shared count. That is more if Redis has lost its data.
            counts = list(
                map(max, counts, read_shared_units(self._redis, self._prefix, quota, consumers), strict=False)
            )
        return {consumer.id: units for consumer, units in zip(consumers, counts, strict=True) if units}

    def _take_excess(self, session: Session, period: str, quota: Quota, counts: Mapping[str, int]) -> dict[str, int]:
        """Return the part of `counts` that has not been imported yet, and record that it now has."""
        place = "shared" if quota.limit.shared else self._file.machine
        sources = {name: f"usage {place} {period} {quota.name} {name}" for name in counts}
        imported = progress.find(session, sources.values())
        excess = {}
        for name, units in counts.items():
            before = int(imported.get(sources[name], 0))
            if units > before:
                excess[name] = units - before
        progress.save(session, {sources[name]: str(counts[name]) for name in excess})
        return excess

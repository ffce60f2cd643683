"""Counts usage per consumer for the current calendar day and month, in all processes that share a region.

    meter = Meter(region, capacity=100_000)
    meter.start_day(date.today())
    proxy.use_meter(meter)
    for day, batch in meter.take_batches():
        ...

cext/include/fc/shm/meter.h defines accounts and batches. Only one process at a time, the collector, may call the
methods that say so.
"""

import os
from datetime import date, timedelta

cimport cython
from libc.string cimport memcpy

from fastcore._internal.cbase cimport slice_of

__all__ = ["BatchTotals", "Meter", "meter_size", "pack_batch"]

cdef enum:
    CHUNK_BYTES = 32768

cdef object EPOCH = date(1970, 1, 1)


cdef uint32_t round_capacity(uint32_t capacity) except 0:
    cdef uint32_t rounded = 16
    if capacity > FC_METER_ACCOUNTS_MAX:
        raise ValueError(f"capacity must be at most {FC_METER_ACCOUNTS_MAX}, not {capacity}")
    while rounded < capacity:
        rounded *= 2
    return rounded


cdef fc_hash_key random_key() except *:
    cdef bytes seed = os.urandom(sizeof(fc_hash_key))
    cdef fc_hash_key key
    memcpy(&key, <const char *>seed, sizeof(key))
    return key


def meter_size(uint32_t capacity):
    """Return the bytes of shared memory that a meter for `capacity` accounts needs. Untouched pages use no memory."""
    return fc_meter_size(round_capacity(capacity))


@cython.final
cdef class Meter:
    """The accounts of the consumers that have usage in this month.

    Args:
        capacity: The maximum number of accounts, which is rounded up to a power of two. An existing meter keeps its own.

    Raises:
        RegionError: The region is full.
    """

    def __cinit__(self, Region region not None, uint32_t capacity):
        cdef str section = f"gateway.meter.{FC_METER_VERSION}"
        cdef uint64_t size = region.find(section) or meter_size(capacity)
        cdef fc_hash_key key = random_key()
        capacity = 16
        while fc_meter_size(capacity) < size:
            capacity *= 2
        cdef char *base = region.address(section, fc_meter_size(capacity), align=0)
        self.region = region
        fc_meter_open(&self.c, base, capacity, &key)

    def __dealloc__(self):
        if self.region is not None:
            self.region.unpin()

    cdef fc_meter_account *find(self, str name, bint create) except? NULL:
        cdef bytes encoded = name.encode()
        return fc_meter_find(&self.c, fc_meter_table_of(&self.c, 0), slice_of(encoded), create)

    @property
    def day(self):
        """The day to which requests are charged. It is 1970-01-01 until the first call of `start_day`."""
        return EPOCH + timedelta(fc_meter_table_of(&self.c, 0).head.date.day)

    @property
    def fullness(self):
        """The share of the meter's room that is in use, from 0 to 1."""
        return fc_meter_fullness(&self.c)

    @property
    def is_empty(self):
        """Whether the meter has no accounts, neither for this day nor for the previous one."""
        cdef uint32_t today = fc_meter_count(&self.c, fc_meter_table_of(&self.c, 0))
        return not today and not fc_meter_count(&self.c, fc_meter_table_of(&self.c, 1))

    def usage(self, str name):
        """Return the units that the account `name` has used on this day and in this month."""
        cdef fc_meter_account *account = self.find(name, False)
        if account is NULL:
            return 0, 0
        cdef int64_t units = account.units
        return fc_meter_usage(account, FC_METER_DAY, units), fc_meter_usage(account, FC_METER_MONTH, units)

    def charge(self, str name, int64_t units, int64_t requests=1, uint64_t keys=0):
        """Charge the account `name` as the proxy does, and return False if the meter has no room for it."""
        cdef fc_meter_account *account = self.find(name, True)
        if account is not NULL:
            fc_meter_charge(account, units, requests, keys)
        return account is not NULL

    def take_batches(self):
        """Return (day, batch) for the previous and the current day, if they have new charges. For the collector only."""
        cdef char chunk[CHUNK_BYTES]
        cdef const fc_meter_table *table
        cdef uint32_t cursor
        cdef size_t size
        batches = []
        for age in (1, 0):
            table = fc_meter_table_of(&self.c, age)
            cursor = 0
            chunks = []
            while True:
                with nogil:
                    size = fc_meter_take_batch(&self.c, table, &cursor, chunk, sizeof(chunk))
                if not size:
                    break
                chunks.append(chunk[:size])
            if chunks:
                batches.append((EPOCH + timedelta(table.head.date.day), b"".join(chunks)))
        return batches

    def add_batch(self, day, bytes batch not None):
        """Add another machine's batch of `day`. Return False if it is malformed or does not fit. For the collector only.
        """
        cdef uint32_t number = (day - EPOCH).days
        cdef fc_slice data = slice_of(batch)
        cdef bint is_complete
        with nogil:
            is_complete = fc_meter_add_batch(&self.c, number, data)
        return is_complete

    def replace_usage(self, dict usage not None, maybe_yield):
        """Set the usage of all accounts. For the collector only.

        Args:
            usage: The units of this day and of this month, by name. They must include all batches taken so far.
            maybe_yield: Called after each account.
        """
        cdef const fc_meter_table *table = fc_meter_table_of(&self.c, 0)
        cdef fc_meter_account *account
        cdef int64_t[2] units = [0, 0]
        cdef fc_slice stored_name
        cdef uint32_t number
        for number in range(fc_meter_count(&self.c, table)):
            account = &table.accounts[number]
            if account.taken or account.base[0] or account.base[1]:
                stored_name = fc_meter_name(table, account)
                if stored_name.p[:stored_name.n].decode(errors="replace") not in usage:
                    fc_meter_set_usage(account, units)
            maybe_yield()
        for name, (day_units, month_units) in usage.items():
            account = self.find(name, True)
            if account is not NULL:
                units = [day_units, month_units]
                fc_meter_set_usage(account, units)
            maybe_yield()

    def start_day(self, day):
        """Charge further requests to the date `day`. For the collector only, who must take the batches first."""
        month_start = day.replace(day=1)
        month_end = (month_start + timedelta(31)).replace(day=1)
        cdef fc_meter_date numbers = fc_meter_date(
            (day - EPOCH).days, (month_start - EPOCH).days, (month_end - EPOCH).days
        )
        with nogil:
            fc_meter_start_day(&self.c, numbers)


def pack_batch(entries):
    """Return the batch with these (name, units, requests) entries. Raises ValueError if a name is too long."""
    cdef char[FC_METER_ENTRY_MAX] out
    cdef fc_meter_entry entry
    cdef bytes encoded
    parts = []
    for name, units, requests in entries:
        encoded = name.encode()
        if len(encoded) > FC_METER_NAME_MAX:
            raise ValueError(f"the name of an account must have at most {FC_METER_NAME_MAX} bytes, not {len(encoded)}")
        entry = fc_meter_entry(slice_of(encoded), units, requests, 0)
        parts.append(out[:fc_meter_put_entry(out, &entry)])
    return b"".join(parts)


include "batch_totals.pxi"

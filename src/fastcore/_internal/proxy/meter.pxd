from libc.stdint cimport int64_t, uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_slice
from fastcore.hashing cimport fc_hash_key
from fastcore.shm cimport Region


cdef extern from "fc/shm/meter.h" nogil:
    enum:
        FC_METER_VERSION
        FC_METER_NAME_MAX
        FC_METER_ENTRY_MAX
        FC_METER_ACCOUNTS_MAX
    ctypedef enum fc_meter_period:
        FC_METER_DAY
        FC_METER_MONTH
    ctypedef struct fc_meter_date:
        uint32_t day, month_start, month_end
    ctypedef struct fc_meter_account:
        int64_t units, taken
        int64_t base[2]
    ctypedef struct fc_meter_head:
        fc_meter_date date
        uint32_t name_bytes
    ctypedef struct fc_meter_table:
        fc_meter_head *head
        fc_meter_account *accounts
    ctypedef struct fc_meter:
        uint32_t capacity
    ctypedef struct fc_meter_entry:
        fc_slice name
        int64_t units, requests
        uint64_t keys
    uint64_t fc_meter_size(uint32_t capacity)
    void fc_meter_open(fc_meter *meter, void *base, uint32_t capacity, const fc_hash_key *key)
    const fc_meter_table *fc_meter_table_of(const fc_meter *meter, uint32_t age)
    fc_meter_account *fc_meter_find(const fc_meter *meter, const fc_meter_table *table, fc_slice name, bint create)
    int64_t fc_meter_charge(fc_meter_account *account, int64_t units, int64_t requests, uint64_t keys)
    int64_t fc_meter_usage(const fc_meter_account *account, fc_meter_period period, int64_t units)
    uint32_t fc_meter_count(const fc_meter *meter, const fc_meter_table *table)
    double fc_meter_fullness(const fc_meter *meter)
    fc_slice fc_meter_name(const fc_meter_table *table, const fc_meter_account *account)
    size_t fc_meter_put_entry(char *out, const fc_meter_entry *entry)
    bint fc_meter_take_entry(fc_slice *batch, fc_meter_entry *entry)
    size_t fc_meter_take_batch(const fc_meter *meter, const fc_meter_table *table, uint32_t *cursor, char *out,
                               size_t size)
    bint fc_meter_add_batch(const fc_meter *meter, uint32_t day, fc_slice batch)
    void fc_meter_set_usage(fc_meter_account *account, const int64_t *usage)
    void fc_meter_start_day(const fc_meter *meter, fc_meter_date date)


cdef class Meter:
    cdef fc_meter c
    cdef Region region

    cdef fc_meter_account *find(self, str name, bint create) except? NULL

/* Lock-free counts of usage per consumer for the current calendar day and month, in shared memory.
 *
 * Any process charges requests to accounts. One process at a time, the collector, takes what has been charged as a
 * batch, adds the batches of other machines, and starts new days. The meter has no clock: a day lasts until the
 * collector starts the next.
 *
 * Each day has a table of its own, and two tables alternate, so the previous day's stays in place for the requests that
 * are still in flight. A table only grows. Starting a day copies the accounts with usage in that month, and so frees
 * all others.
 *
 *     table   index: for each slot, 0 or the number of an account plus 1 (linear probing, at most half full)
 *             accounts: 64 bytes each, in the order of their creation
 *             names: for each account, its slot, the length of its name, and the name
 *
 * An account is identified by 96 bits of a keyed hash of its name. A million accounts contain a collision with
 * probability 6e-18.
 *
 * A batch is a sequence of entries. Each has the length of the name, the name, the units, the requests and the mask of
 * keys. Numbers are LEB128, and the two signed ones are ZigZag-encoded. Batches are stored, so the format is stable.
 *
 * Invariants
 *   1. An account is complete before a compare-and-swap enters it into the index. A process that is killed earlier, or
 *      that loses the race, leaves an account that stays empty.
 *   2. Each unit is in at most one batch. A collector that is killed loses only the batch that it was taking.
 *   3. Taking a batch does not change the counts that quotas are checked against. */
#pragma once

#include "fc/base/hash.h"
#include "fc/base/slice.h"

#define FC_METER_VERSION 1
#define FC_METER_NAME_MAX 512u
#define FC_METER_ENTRY_MAX (FC_METER_NAME_MAX + 32u)
#define FC_METER_ACCOUNTS_MAX (1u << 24)

typedef enum fc_meter_period { FC_METER_DAY, FC_METER_MONTH, FC_METER_PERIODS } fc_meter_period;

/* Days are counted from 1970-01-01. */
typedef struct fc_meter_date {
    uint32_t day;
    uint32_t month_start, month_end; /* The first days of this month and of the next. */
} fc_meter_date;

typedef struct fc_meter_account {
    uint64_t hash;
    uint32_t hash_high;
    uint32_t name;    /* Offset in the table's names. */
    int64_t units;    /* What this machine has charged on this day. */
    int64_t taken;    /* The part of `units` that is in batches. Only the collector uses it. */
    int64_t requests; /* Since the last batch. */
    uint64_t keys;    /* One bit for each API key that has been used since the last batch. */
    /* The usage of each period without `units`: that of other machines and of earlier days. The collector writes it. */
    int64_t base[FC_METER_PERIODS];
} fc_meter_account;

/* The shared state of a table. `accounts` and `name_bytes` count reservations, so they can exceed the capacity. */
typedef struct fc_meter_head {
    fc_meter_date date;
    uint32_t accounts, name_bytes;
} fc_meter_head;

typedef struct fc_meter_table {
    fc_meter_head *head;
    uint32_t *index;
    fc_meter_account *accounts;
    char *names;
} fc_meter_table;

/* Process-local handle to a meter. */
typedef struct fc_meter {
    uint32_t *current; /* The index of today's table. */
    fc_meter_table tables[2];
    uint32_t capacity; /* Accounts per table; a power of two. */
    fc_hash_key key;
} fc_meter;

typedef struct fc_meter_entry {
    fc_slice name;
    int64_t units, requests;
    uint64_t keys;
} fc_meter_entry;

/* Return the bytes that a meter needs. REQUIRES: `capacity` is a power of two from 16 to FC_METER_ACCOUNTS_MAX. */
uint64_t fc_meter_size(uint32_t capacity);
/* Attach to fc_meter_size(capacity) bytes of zeroed or already used, cache-line aligned memory. All users must propose
 * a random `key`, and get that of the first. */
void fc_meter_open(fc_meter *meter, void *base, uint32_t capacity, const fc_hash_key *key);

/* Return today's table if `age` is 0, and the previous one if it is 1. */
static inline const fc_meter_table *fc_meter_table_of(const fc_meter *meter, uint32_t age)
{
    return &meter->tables[(__atomic_load_n(meter->current, __ATOMIC_ACQUIRE) + age) & 1];
}

/* Return the account `name`. If there is none, return NULL or, with `create`, a new one unless the table is full. */
fc_meter_account *fc_meter_find(const fc_meter *meter, const fc_meter_table *table, fc_slice name, bool create);
/* Charge an account, or refund it with negative numbers. Returns its `units` after the change. */
int64_t fc_meter_charge(fc_meter_account *account, int64_t units, int64_t requests, uint64_t keys);

/* Return the usage in a period, given the account's `units`. */
static inline int64_t fc_meter_usage(const fc_meter_account *account, fc_meter_period period, int64_t units)
{
    return (int64_t)((uint64_t)__atomic_load_n(&account->base[period], __ATOMIC_RELAXED) + (uint64_t)units);
}

/* Return the number of accounts in the table, including the empty ones. */
uint32_t fc_meter_count(const fc_meter *meter, const fc_meter_table *table);
/* Return the share of today's accounts or of its room for names that is in use, whichever is larger. */
double fc_meter_fullness(const fc_meter *meter);
/* Return the name of an account. It is meaningful only if the account has usage. */
fc_slice fc_meter_name(const fc_meter_table *table, const fc_meter_account *account);

/* --- batches ------------------------------------------------------------------------------------------------------ */

/* Write an entry, which takes at most FC_METER_ENTRY_MAX bytes, and return its size. */
size_t fc_meter_put_entry(char *out, const fc_meter_entry *entry);
/* Remove the first entry from `batch`. Returns false if the batch is empty or that entry is malformed. */
bool fc_meter_take_entry(fc_slice *batch, fc_meter_entry *entry);

/* --- the collector ------------------------------------------------------------------------------------------------ */

/* Write what has been charged since the last batch, beginning with account number *cursor, and return its size. The
 * batch is complete when that is 0. REQUIRES: size >= FC_METER_ENTRY_MAX. */
size_t fc_meter_take_batch(const fc_meter *meter, const fc_meter_table *table, uint32_t *cursor, char *out,
                           size_t size);
/* Add another machine's batch of `day` to the periods that contain that day. Returns false if the batch is malformed
 * or some of its accounts do not fit. */
bool fc_meter_add_batch(const fc_meter *meter, uint32_t day, fc_slice batch);
/* Set the usage of an account in today's table. `usage` includes all batches taken so far, but nothing since. */
void fc_meter_set_usage(fc_meter_account *account, const int64_t usage[FC_METER_PERIODS]);
/* Make `date` today. This discards the previous table, so take its last batch first. */
void fc_meter_start_day(const fc_meter *meter, fc_meter_date date);

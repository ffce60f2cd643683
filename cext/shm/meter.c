#include "fc/shm/meter.h"

#include <stddef.h>
#include <string.h>
#include <sys/param.h>

#define NAME_BYTES_PER_ACCOUNT 64u /* On average, including a `name_head`. */
#define SLOTS_PER_ACCOUNT 2u

#define LOAD(p) __atomic_load_n(p, __ATOMIC_RELAXED)
#define STORE(p, value) __atomic_store_n(p, value, __ATOMIC_RELAXED)

typedef struct meter_head {
    fc_hash_key key;
    uint32_t current;
    fc_meter_head tables[2];
} meter_head;

/* Precedes each name, without alignment. */
typedef struct name_head {
    uint32_t slot; /* Where the account is in the index, so that clearing a table need not touch all slots. */
    uint32_t length;
} name_head;

_Static_assert(sizeof(meter_head) == 64, "the tables must be aligned to cache lines");
_Static_assert(sizeof(fc_meter_account) == 64, "a request must touch only one cache line of an account");

/* --- layout ------------------------------------------------------------------------------------------------------- */

static uint64_t table_size(uint32_t capacity)
{
    return capacity * (SLOTS_PER_ACCOUNT * sizeof(uint32_t) + sizeof(fc_meter_account) + NAME_BYTES_PER_ACCOUNT);
}

uint64_t fc_meter_size(uint32_t capacity) { return sizeof(meter_head) + 2 * table_size(capacity); }

/* Store `proposed` unless another process has stored a value, and return the stored one. */
static uint64_t agree_on(uint64_t *word, uint64_t proposed)
{
    uint64_t expected = 0;
    __atomic_compare_exchange_n(word, &expected, proposed | 1, false, __ATOMIC_RELAXED, __ATOMIC_RELAXED);
    return LOAD(word);
}

void fc_meter_open(fc_meter *meter, void *base, uint32_t capacity, const fc_hash_key *key)
{
    meter_head *head = base;
    meter->current = &head->current;
    meter->capacity = capacity;
    meter->key.k0 = agree_on(&head->key.k0, key->k0);
    meter->key.k1 = agree_on(&head->key.k1, key->k1);
    for (uint32_t i = 0; i < 2; i++) {
        fc_meter_table *table = &meter->tables[i];
        table->head = &head->tables[i];
        table->index = (void *)((char *)(head + 1) + i * table_size(capacity));
        table->accounts = (void *)(table->index + SLOTS_PER_ACCOUNT * capacity);
        table->names = (char *)(table->accounts + capacity);
    }
}

uint32_t fc_meter_count(const fc_meter *meter, const fc_meter_table *table)
{
    uint32_t reserved = LOAD(&table->head->accounts);
    return MIN(reserved, meter->capacity);
}

double fc_meter_fullness(const fc_meter *meter)
{
    const fc_meter_head *head = fc_meter_table_of(meter, 0)->head;
    uint32_t by_accounts = LOAD(&head->accounts);
    uint32_t by_names = LOAD(&head->name_bytes) / NAME_BYTES_PER_ACCOUNT;
    return MIN(MAX(by_accounts, by_names), meter->capacity) / (double)meter->capacity;
}

static name_head name_head_of(const fc_meter_table *table, const fc_meter_account *account)
{
    name_head head;
    memcpy(&head, table->names + account->name, sizeof head);
    return head;
}

fc_slice fc_meter_name(const fc_meter_table *table, const fc_meter_account *account)
{
    uint32_t length = name_head_of(table, account).length;
    return (fc_slice){table->names + account->name + sizeof(name_head), MIN(length, FC_METER_NAME_MAX)};
}

/* --- accounts ----------------------------------------------------------------------------------------------------- */

/* Advance `counter` by `n`, and return whether the result is within `limit`. *start receives its previous value. */
static bool reserve(uint32_t *counter, uint32_t n, uint32_t limit, uint32_t *start)
{
    if (LOAD(counter) >= limit) /* Otherwise the attempts on a full table would make the counter wrap around. */
        return false;
    *start = __atomic_fetch_add(counter, n, __ATOMIC_RELAXED);
    return *start + n <= limit;
}

/* Return a complete account that is not in the index yet, or NULL if the table is full. */
static fc_meter_account *new_account(const fc_meter *meter, const fc_meter_table *table, fc_slice name,
                                     const uint64_t hash[2])
{
    name_head head = {.length = (uint32_t)name.n};
    uint32_t offset, number;
    if (name.n > FC_METER_NAME_MAX ||
        !reserve(&table->head->name_bytes, head.length + (uint32_t)sizeof head,
                 meter->capacity * NAME_BYTES_PER_ACCOUNT, &offset) ||
        !reserve(&table->head->accounts, 1, meter->capacity, &number))
        return NULL;
    memcpy(table->names + offset, &head, sizeof head);
    memcpy(table->names + offset + sizeof head, name.p, name.n);
    fc_meter_account *account = &table->accounts[number];
    account->hash = hash[0];
    account->hash_high = (uint32_t)hash[1];
    account->name = offset;
    return account;
}

fc_meter_account *fc_meter_find(const fc_meter *meter, const fc_meter_table *table, fc_slice name, bool create)
{
    uint64_t hash[2];
    fc_hash128(&meter->key, name.p, name.n, hash);
    uint32_t slots = SLOTS_PER_ACCOUNT * meter->capacity;
    fc_meter_account *created = NULL;
    for (uint32_t probes = 0; probes < slots; probes++) {
        uint32_t slot = ((uint32_t)(hash[1] >> 32) + probes) & (slots - 1);
        uint32_t occupant = __atomic_load_n(&table->index[slot], __ATOMIC_ACQUIRE);
        if (!occupant) {
            if (create && !created)
                created = new_account(meter, table, name, hash);
            if (!created)
                return NULL;
            memcpy(table->names + created->name + offsetof(name_head, slot), &slot, sizeof slot);
            uint32_t own = (uint32_t)(created - table->accounts) + 1;
            if (__atomic_compare_exchange_n(&table->index[slot], &occupant, own, false, __ATOMIC_ACQ_REL,
                                            __ATOMIC_ACQUIRE))
                return created;
        }
        fc_meter_account *account = &table->accounts[occupant - 1];
        if (account->hash == hash[0] && account->hash_high == (uint32_t)hash[1])
            return account;
    }
    return NULL;
}

int64_t fc_meter_charge(fc_meter_account *account, int64_t units, int64_t requests, uint64_t keys)
{
    /* The collector that sees any of these changes must also see the account's name. */
    if (keys & ~LOAD(&account->keys))
        __atomic_fetch_or(&account->keys, keys, __ATOMIC_RELEASE);
    if (requests)
        __atomic_fetch_add(&account->requests, requests, __ATOMIC_RELEASE);
    return __atomic_add_fetch(&account->units, units, __ATOMIC_RELEASE);
}

/* --- batches ------------------------------------------------------------------------------------------------------ */

static char *put_number(char *out, uint64_t value)
{
    for (; value >= 0x80; value >>= 7)
        *out++ = (char)(value | 0x80);
    *out++ = (char)value;
    return out;
}

static bool take_number(fc_slice *in, uint64_t *value)
{
    *value = 0;
    for (uint32_t shift = 0; shift < 64 && in->n; shift += 7) {
        uint8_t byte = (uint8_t)*in->p++;
        in->n--;
        *value |= (uint64_t)(byte & 0x7F) << shift;
        if (byte < 0x80)
            return true;
    }
    return false;
}

static uint64_t to_zigzag(int64_t value) { return value < 0 ? ~((uint64_t)value << 1) : (uint64_t)value << 1; }
static int64_t from_zigzag(uint64_t value) { return (int64_t)(value & 1 ? ~(value >> 1) : value >> 1); }

size_t fc_meter_put_entry(char *out, const fc_meter_entry *entry)
{
    char *end = put_number(out, entry->name.n);
    memcpy(end, entry->name.p, entry->name.n);
    end = put_number(end + entry->name.n, to_zigzag(entry->units));
    end = put_number(end, to_zigzag(entry->requests));
    end = put_number(end, entry->keys);
    return (size_t)(end - out);
}

bool fc_meter_take_entry(fc_slice *batch, fc_meter_entry *entry)
{
    fc_slice rest = *batch;
    uint64_t length, units, requests;
    if (!take_number(&rest, &length) || length > rest.n || length > FC_METER_NAME_MAX)
        return false;
    entry->name = (fc_slice){rest.p, length};
    rest = (fc_slice){rest.p + length, rest.n - length};
    if (!take_number(&rest, &units) || !take_number(&rest, &requests) || !take_number(&rest, &entry->keys))
        return false;
    entry->units = from_zigzag(units);
    entry->requests = from_zigzag(requests);
    *batch = rest;
    return true;
}

/* --- the collector ------------------------------------------------------------------------------------------------ */

size_t fc_meter_take_batch(const fc_meter *meter, const fc_meter_table *table, uint32_t *cursor, char *out, size_t size)
{
    size_t used = 0;
    for (uint32_t count = fc_meter_count(meter, table); *cursor < count && size - used >= FC_METER_ENTRY_MAX;) {
        fc_meter_account *account = &table->accounts[(*cursor)++];
        int64_t units = __atomic_load_n(&account->units, __ATOMIC_ACQUIRE);
        if (units == account->taken && !LOAD(&account->requests) && !LOAD(&account->keys))
            continue;
        fc_meter_entry entry = {.units = units - account->taken};
        account->taken = units;
        entry.requests = __atomic_exchange_n(&account->requests, 0, __ATOMIC_ACQUIRE);
        entry.keys = __atomic_exchange_n(&account->keys, 0, __ATOMIC_ACQUIRE);
        entry.name = fc_meter_name(table, account);
        used += fc_meter_put_entry(out + used, &entry);
    }
    return used;
}

static void add_base(fc_meter_account *account, fc_meter_period period, int64_t units)
{
    STORE(&account->base[period], fc_meter_usage(account, period, units));
}

bool fc_meter_add_batch(const fc_meter *meter, uint32_t day, fc_slice batch)
{
    const fc_meter_table *table = fc_meter_table_of(meter, 0);
    fc_meter_date date = table->head->date;
    if (day < date.month_start || day >= date.month_end)
        return true;
    bool all_fit = true;
    for (fc_meter_entry entry; fc_meter_take_entry(&batch, &entry);) {
        fc_meter_account *account = fc_meter_find(meter, table, entry.name, true);
        if (!account) {
            all_fit = false;
            continue;
        }
        add_base(account, FC_METER_MONTH, entry.units);
        if (day == date.day)
            add_base(account, FC_METER_DAY, entry.units);
    }
    return all_fit && !batch.n;
}

void fc_meter_set_usage(fc_meter_account *account, const int64_t usage[FC_METER_PERIODS])
{
    for (uint32_t period = 0; period < FC_METER_PERIODS; period++)
        STORE(&account->base[period], (int64_t)((uint64_t)usage[period] - (uint64_t)account->taken));
}

/* Empty a table. If the process is killed meanwhile, the next call completes the work. */
static void clear_table(const fc_meter *meter, const fc_meter_table *table)
{
    uint32_t count = fc_meter_count(meter, table);
    for (uint32_t i = 0; i < count; i++) {
        uint32_t slot = name_head_of(table, &table->accounts[i]).slot;
        STORE(&table->index[slot & (SLOTS_PER_ACCOUNT * meter->capacity - 1)], 0);
    }
    memset(table->accounts, 0, count * sizeof(fc_meter_account));
    STORE(&table->head->accounts, 0);
    STORE(&table->head->name_bytes, 0);
}

void fc_meter_start_day(const fc_meter *meter, fc_meter_date date)
{
    const fc_meter_table *old = fc_meter_table_of(meter, 0);
    const fc_meter_table *new = fc_meter_table_of(meter, 1);
    /* The date changes first, so that a request that still refers to an account of this table leaves it alone. */
    __atomic_store_n(&new->head->date.day, date.day, __ATOMIC_SEQ_CST);
    new->head->date.month_start = date.month_start;
    new->head->date.month_end = date.month_end;
    clear_table(meter, new);
    uint32_t count = old->head->date.month_start == date.month_start ? fc_meter_count(meter, old) : 0;
    for (uint32_t i = 0; i < count; i++) {
        const fc_meter_account *account = &old->accounts[i];
        int64_t usage = fc_meter_usage(account, FC_METER_MONTH, __atomic_load_n(&account->units, __ATOMIC_ACQUIRE));
        fc_meter_account *copy = usage ? fc_meter_find(meter, new, fc_meter_name(old, account), true) : NULL;
        if (copy)
            STORE(&copy->base[FC_METER_MONTH], usage);
    }
    __atomic_store_n(meter->current, (uint32_t)(new - meter->tables), __ATOMIC_RELEASE);
}

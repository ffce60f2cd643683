#include "fc/shm/metrics.h"

#include <string.h>
#include <unistd.h>

#include "fc/base/slice.h"
#include "metrics_layout.h"

#define MAGIC 0x316972746d6366ffull
/* Flag in a slot's PID field: the process with that PID is cleaning up the slot of a dead worker. */
#define CLEANING 0x80000000u

static uint64_t align_to(uint64_t n, uint64_t to) { return (n + to - 1) & ~(to - 1); }

static fc_metrics_layout layout_of(const fc_metrics_limits *l)
{
    fc_metrics_layout o = {.index_mask = 7};
    while (o.index_mask < 2 * l->series - 1) /* A load factor of at most 0.5 keeps probe sequences short. */
        o.index_mask = o.index_mask << 1 | 1;
    o.slots = sizeof(head);
    o.families = o.slots + sizeof(slot) * (uint64_t)l->slots;
    o.series = align_to(o.families + sizeof(family) * (uint64_t)l->families, FC_CACHE_LINE);
    o.index = align_to(o.series + sizeof(series) * (uint64_t)l->series, FC_CACHE_LINE);
    o.text = o.index + sizeof(uint32_t) * ((uint64_t)o.index_mask + 1);
    o.rows = align_to(o.text + l->text, FC_METRICS_ALIGN);
    o.stride =
        align_to(sizeof(uint64_t) * (uint64_t)l->cells + sizeof(uint32_t) * (uint64_t)l->series, FC_METRICS_ALIGN);
    o.size = o.rows + o.stride * l->slots;
    return o;
}

fc_metrics_limits fc_metrics_limits_for(uint32_t n, uint32_t slots)
{
    return (fc_metrics_limits){.slots = slots,
                               .families = 256,
                               .series = n,
                               .cells = n > 1u << 22 ? 0 : 25 * n + 4096,
                               .text = n > 1u << 22 ? 0 : 128 * n + 65536};
}

uint64_t fc_metrics_size(const fc_metrics_limits *l)
{
    if (l->slots < 1 || l->slots > 4096 || l->families < 1 || l->families > 65536 || l->series < 1 ||
        l->series > 1u << 22 || l->cells < 1 || l->cells > 1u << 28 || l->text < 1 || l->text > 1u << 30)
        return 0;
    return layout_of(l).size;
}

int fc_metrics_open(fc_metrics *m, void *base, uint64_t size, const fc_metrics_limits *limits)
{
    head *h = base;
    if (size < sizeof(head))
        return FC_METRICS_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        uint64_t needed = limits ? fc_metrics_size(limits) : 0;
        if (needed == 0 || needed > size)
            return FC_METRICS_ESIZE;
        if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_METRICS_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0) {
            h->version = FC_METRICS_VERSION;
            h->limits = *limits;
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
        }
        fc_pidlock_release(&h->lock);
    }
    if (h->magic != MAGIC || h->version != FC_METRICS_VERSION)
        return FC_METRICS_EVERSION;
    /* Validate a copy, which other processes cannot change afterwards. */
    fc_metrics_limits stored = *(volatile fc_metrics_limits *)&h->limits;
    uint64_t needed = fc_metrics_size(&stored);
    if (needed == 0 || needed > size)
        return FC_METRICS_ESIZE;
    *m = (fc_metrics){.base = base, .limits = stored, .at = layout_of(&stored), .slot = -1};
    return 0;
}

uint32_t fc_metrics_family_count(const fc_metrics *m)
{
    return __atomic_load_n(&head_of(m)->families, __ATOMIC_ACQUIRE);
}

static bool is_identifier(fc_slice s, size_t max_len, bool colons)
{
    if (s.n == 0 || s.n > max_len || (s.p[0] >= '0' && s.p[0] <= '9'))
        return false;
    for (size_t i = 0; i < s.n; i++) {
        char c = s.p[i];
        if (!((c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_' ||
              (c == ':' && colons)))
            return false;
    }
    return true;
}

static bool ends_with(fc_slice s, const char *tail, size_t n)
{
    return s.n >= n && memcmp(s.p + s.n - n, tail, n) == 0;
}

static int check_def(const fc_metrics_family_def *d)
{
    /* These suffixes are reserved because the exporter appends them: a metric named foo_count would clash with the
     * count of a histogram named foo. */
    static const char *const reserved[] = {"_total", "_count", "_sum", "_bucket", "_created"};
    if (!is_identifier(d->name, FC_METRICS_NAME, true))
        return FC_METRICS_ENAME;
    for (size_t i = 0; i < FC_ARRAY_LEN(reserved); i++)
        if (ends_with(d->name, reserved[i], strlen(reserved[i])))
            return FC_METRICS_ENAME;
    if (d->help.n > FC_METRICS_HELP)
        return FC_METRICS_ETEXT;
    if (d->unit.n > 0 && (!is_identifier(d->unit, FC_METRICS_UNIT, false) || d->name.n < d->unit.n + 2 ||
                          !ends_with(d->name, d->unit.p, d->unit.n) || d->name.p[d->name.n - d->unit.n - 1] != '_'))
        return FC_METRICS_EUNIT;
    if (d->type != FC_METRICS_HISTOGRAM)
        return d->scale == 1 ? 0 : FC_METRICS_EUNIT;
    if (d->scale != 1 && d->scale != 1000 && d->scale != 1000000 && d->scale != 1000000000)
        return FC_METRICS_EUNIT;
    return fc_hist_valid(d->layout) ? 0 : FC_METRICS_ELAYOUT;
}

static int find_family(const fc_metrics *m, fc_slice name)
{
    const char *text = AT(m, text, char);
    const family *f = AT(m, families, family);
    for (uint32_t i = 0, n = fc_metrics_family_count(m); i < n; i++, f++)
        if (f->name_len == name.n && memcmp(text + f->text, name.p, name.n) == 0)
            return (int)i;
    return -1;
}

static int same_kind(const fc_metrics *m, int i, const fc_metrics_family_def *d)
{
    const family *f = &AT(m, families, family)[i];
    const char *unit = AT(m, text, char) + f->text + f->name_len;
    bool same = f->type == d->type && f->scale == d->scale && f->unit_len == d->unit.n &&
                (d->unit.n == 0 || memcmp(unit, d->unit.p, d->unit.n) == 0) &&
                (d->type != FC_METRICS_HISTOGRAM || memcmp(&f->layout, &d->layout, sizeof f->layout) == 0);
    return same ? i : FC_METRICS_EKIND;
}

static int append_family(fc_metrics *m, const fc_metrics_family_def *d)
{
    head *h = head_of(m);
    uint32_t i = h->families, cell, text;
    get_usage(m, &cell, &text);
    family new = {.text = text,
                  .name_len = (uint16_t)d->name.n,
                  .help_len = (uint16_t)d->help.n,
                  .unit_len = (uint8_t)d->unit.n,
                  .type = (uint8_t)d->type,
                  .layout = d->type == FC_METRICS_HISTOGRAM ? d->layout : (fc_hist_layout){0},
                  .scale = d->scale,
                  .overflow = cell};
    if (i == m->limits.families || cells_of(&new) > m->limits.cells - cell ||
        d->name.n + d->unit.n + d->help.n > m->limits.text - text)
        return FC_METRICS_EFULL;
    fc_slice_write(fc_slice_write(fc_slice_write(AT(m, text, char) + text, d->name), d->unit), d->help);
    AT(m, families, family)[i] = new;
    __atomic_store_n(&h->families, i + 1, __ATOMIC_RELEASE);
    return (int)i;
}

int fc_metrics_family(fc_metrics *m, const fc_metrics_family_def *d)
{
    int error = check_def(d);
    if (error)
        return error;
    int i = find_family(m, d->name);
    if (i < 0) {
        if (fc_pidlock_acquire(&head_of(m)->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_METRICS_EBUSY;
        i = find_family(m, d->name);
        if (i < 0)
            i = append_family(m, d);
        fc_pidlock_release(&head_of(m)->lock);
    }
    return i < 0 ? i : same_kind(m, i, d);
}

uint32_t fc_metrics_overflow(const fc_metrics *m, int family_no) { return AT(m, families, family)[family_no].overflow; }

void fc_metrics_family_get(const fc_metrics *m, uint32_t i, fc_metrics_family_info *info)
{
    const family *f = &AT(m, families, family)[i];
    const char *text = AT(m, text, char) + f->text;
    *info = (fc_metrics_family_info){.type = (fc_metrics_type)f->type,
                                     .name = {text, f->name_len},
                                     .unit = {text + f->name_len, f->unit_len},
                                     .help = {text + f->name_len + f->unit_len, f->help_len},
                                     .scale = f->scale,
                                     .layout = f->layout,
                                     .overflow = f->overflow,
                                     .cells = cells_of(f)};
}

static void zero_cell(const fc_metrics *m, uint64_t *row, const uint32_t *shared_cell)
{
    uint32_t cell = __atomic_load_n(shared_cell, __ATOMIC_RELAXED);
    if (cell < m->limits.cells)
        fc_metrics_set(row, cell, 0);
}

/* A root master runs this on memory that unprivileged workers can write, so each index is read once and checked. */
static void zero_gauges(const fc_metrics *m, uint64_t *row)
{
    const family *families = AT(m, families, family);
    for (uint32_t i = 0, n = fc_metrics_family_count(m); i < n && i < m->limits.families; i++)
        if (families[i].type == FC_METRICS_GAUGE)
            zero_cell(m, row, &families[i].overflow);
    for (uint32_t i = 0, n = load(&head_of(m)->series); i < n && i < m->limits.series; i++) {
        const series *s = &AT(m, series, series)[i];
        uint32_t family_no = __atomic_load_n(&s->family, __ATOMIC_RELAXED);
        if (family_no < m->limits.families && families[family_no].type == FC_METRICS_GAUGE)
            zero_cell(m, row, &s->cell);
    }
}

static bool swap_owner(slot *s, uint32_t from, uint32_t to)
{
    return __atomic_compare_exchange_n(&s->pid, &from, to, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}

/* Free the worker slot of a dead process. During the cleanup the slot holds the caller's PID, so that another process
 * can take over if the caller dies too. */
static void free_slot(fc_metrics *m, uint32_t i, uint32_t dead)
{
    slot *s = &AT(m, slots, slot)[i];
    if (swap_owner(s, dead, (uint32_t)getpid() | CLEANING)) {
        zero_gauges(m, row_of(m, i));
        uint32_t records = load(&head_of(m)->series);
        memset(holds_of(m, i), 0, sizeof(uint32_t) * (records < m->limits.series ? records : m->limits.series));
        store(&s->resigned, 0);
        __atomic_store_n(&s->pid, 0, __ATOMIC_RELEASE);
    }
}

static int attach_row(fc_metrics *m, uint32_t i)
{
    head *h = head_of(m);
    uint32_t rows = __atomic_load_n(&h->rows, __ATOMIC_RELAXED);
    while (rows < i + 1 &&
           !__atomic_compare_exchange_n(&h->rows, &rows, i + 1, true, __ATOMIC_RELEASE, __ATOMIC_RELAXED)) {
    }
    m->row = row_of(m, i);
    m->slot = (int)i;
    return m->slot;
}

int fc_metrics_claim(fc_metrics *m)
{
    slot *slots = AT(m, slots, slot);
    uint32_t self = (uint32_t)getpid(), n = m->limits.slots;
    for (uint32_t i = 0; i < n; i++)
        if (fc_metrics_slot_pid(m, i) == self)
            return attach_row(m, i);
    for (uint32_t i = 0; i < n; i++) {
        uint32_t pid = __atomic_load_n(&slots[i].pid, __ATOMIC_RELAXED);
        if (pid != 0 && !fc_pid_alive(pid & ~CLEANING))
            free_slot(m, i, pid);
    }
    for (uint32_t i = 0; i < n; i++)
        if (swap_owner(&slots[i], 0, self))
            return attach_row(m, i);
    return FC_METRICS_ESLOTS;
}

void fc_metrics_release(fc_metrics *m, uint32_t pid)
{
    for (uint32_t i = 0; pid != 0 && i < m->limits.slots; i++)
        if (fc_metrics_slot_pid(m, i) == pid)
            free_slot(m, i, pid);
    fc_pidlock_release_dead(&head_of(m)->lock, pid);
}

uint32_t fc_metrics_slot_pid(const fc_metrics *m, uint32_t i)
{
    uint32_t pid = __atomic_load_n(&AT(m, slots, slot)[i].pid, __ATOMIC_ACQUIRE);
    return pid & CLEANING ? 0 : pid;
}

void fc_metrics_resign(fc_metrics *m)
{
    if (m->row)
        store(&AT(m, slots, slot)[m->slot].resigned, 1);
}

bool fc_metrics_is_leader(const fc_metrics *m)
{
    const slot *slots = AT(m, slots, slot);
    for (uint32_t i = 0, rows = load(&head_of(m)->rows); m->row != NULL && i < rows; i++) {
        uint32_t theirs = load(&slots[i].resigned), own = load(&slots[m->slot].resigned);
        if ((theirs == own ? i < (uint32_t)m->slot : own) && fc_pid_alive(fc_metrics_slot_pid(m, i)))
            return false;
    }
    return m->row != NULL;
}

uint64_t fc_metrics_sum(const fc_metrics *m, uint32_t cell)
{
    uint64_t sum;
    fc_metrics_sum_range(m, cell, 1, &sum);
    return sum;
}

void fc_metrics_sum_range(const fc_metrics *m, uint32_t cell, uint32_t n, uint64_t *sums)
{
    const char *at = m->base + m->at.rows + sizeof(uint64_t) * (uint64_t)cell;
    memset(sums, 0, n * sizeof *sums);
    for (uint32_t rows = __atomic_load_n(&head_of(m)->rows, __ATOMIC_ACQUIRE); rows > 0; rows--, at += m->at.stride) {
        const uint64_t *row = (const uint64_t *)(const void *)at;
        for (uint32_t i = 0; i < n; i++)
            sums[i] += __atomic_load_n(&row[i], __ATOMIC_RELAXED);
    }
}

const char *fc_metrics_strerror(int64_t error)
{
    switch (error) {
    case FC_METRICS_ESIZE:
        return "a metrics limit is out of range, or the shared memory section is too small for the limits";
    case FC_METRICS_EVERSION:
        return "the metrics section was created by an incompatible version";
    case FC_METRICS_EBUSY:
        return "timed out waiting for another process to release the metrics lock";
    case FC_METRICS_ENAME:
        return "a metric name must have 1 to 128 characters from [a-zA-Z0-9_:], must not start with a digit, and must "
               "not end with _total, _count, _sum, _bucket or _created";
    case FC_METRICS_EUNIT:
        return "invalid unit or scale: the unit must be an identifier, and the metric name must end with _<unit>";
    case FC_METRICS_ETEXT:
        return "help text must be at most 1024 bytes, and labels at most 4096 bytes";
    case FC_METRICS_EKIND:
        return "the metric already exists with a different type, unit or layout";
    case FC_METRICS_EFULL:
        return "no space for another metric family; increase series_max";
    case FC_METRICS_ESLOTS:
        return "all worker slots are in use; increase slots_max";
    case FC_METRICS_ELAYOUT:
        return "invalid histogram layout: sub must be 0 to 6, and max_log2 must be above min_log2 and sub and at most "
               "63";
    default:
        return "unknown error";
    }
}

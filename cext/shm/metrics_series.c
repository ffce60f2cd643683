/* The directory of series: lookup, creation, removal and reuse. */
#include <string.h>

#include "fc/base/slice.h"
#include "metrics_layout.h"

uint32_t fc_metrics_series_count(const fc_metrics *m)
{
    uint32_t count = 0;
    for (uint32_t i = 0, n = load(&head_of(m)->series); i < n; i++)
        count += (load(&AT(m, series, series)[i].state) & PHASE) != FREE;
    return count;
}

uint32_t fc_metrics_changes(const fc_metrics *m) { return load(&head_of(m)->changes); }

/* The part of the cells or of the text that series may fill. The rest is for families that are defined later, because
 * a series that does not fit only overflows, but a family that does not fit is an error. */
static uint32_t series_room(uint32_t limit) { return limit - limit / 32; }

double fc_metrics_usage(const fc_metrics *m)
{
    uint32_t records = load(&head_of(m)->series), live = records, cells, text;
    get_usage(m, &cells, &text);
    for (const series *s = AT(m, series, series); records--; s++)
        if ((load(&s->state) & PHASE) == FREE) {
            live--;
            cells -= s->cells;
            text -= s->text_max;
        }
    double of_series = (double)live / m->limits.series;
    double of_cells = (double)cells / series_room(m->limits.cells);
    double of_text = (double)text / series_room(m->limits.text);
    double usage = of_cells > of_series ? of_cells : of_series;
    usage = of_text > usage ? of_text : usage;
    return usage < 1 ? usage : 1;
}

/* Hash a series' family and labels with FNV-1a. Labels are short and come from configuration, so neither speed nor hash
 * flooding is a concern. */
static uint32_t hash_of(uint32_t family_no, fc_slice labels)
{
    uint32_t hash = 2166136261u ^ family_no;
    for (size_t i = 0; i < labels.n; i++)
        hash = (hash ^ (unsigned char)labels.p[i]) * 16777619u;
    return hash ^ hash >> 15;
}

/* Copy a live series to `info`. Returns false if the record is free, belongs to another family, or has just changed. */
static bool read_series(const fc_metrics *m, uint32_t number, uint32_t family_no, fc_metrics_series_info *info)
{
    const series *s = &AT(m, series, series)[number - 1];
    uint32_t state = load(&s->state), len = load(&s->len);
    if ((state & PHASE) == FREE || load(&s->family) != family_no || len > FC_METRICS_LABELS)
        return false;
    memcpy(info->text, AT(m, text, char) + s->text, len);
    __atomic_thread_fence(__ATOMIC_ACQUIRE);
    if ((load(&s->state) | PHASE) != (state | PHASE))
        return false;
    info->id = (uint64_t)((state & ~(uint32_t)PHASE) | LIVE) << 32 | number;
    info->labels = (fc_slice){info->text, len};
    info->cell = s->cell;
    return true;
}

bool fc_metrics_series_next(const fc_metrics *m, uint32_t family_no, fc_metrics_series_info *info)
{
    for (uint32_t number = (uint32_t)info->id + 1, n = load(&head_of(m)->series); number <= n; number++)
        if (read_series(m, number, family_no, info))
            return true;
    return false;
}

/* Return the ID of a series, or 0. */
static uint64_t find_series(const fc_metrics *m, uint32_t family_no, fc_slice labels, uint32_t hash)
{
    const uint32_t *index = AT(m, index, uint32_t), mask = m->at.index_mask;
    fc_metrics_series_info found;
    for (uint32_t at = hash & mask, number; (number = load(&index[at])); at = (at + 1) & mask)
        if (load(&AT(m, series, series)[number - 1].hash) == hash && read_series(m, number, family_no, &found) &&
            found.labels.n == labels.n && (labels.n == 0 || memcmp(found.text, labels.p, labels.n) == 0))
            return found.id;
    return 0;
}

static void index_series(fc_metrics *m, uint32_t number)
{
    uint32_t *index = AT(m, index, uint32_t), at = AT(m, series, series)[number - 1].hash & m->at.index_mask;
    while (index[at] != 0 && index[at] != number)
        at = (at + 1) & m->at.index_mask;
    store(&index[at], number);
}

/* Rebuild the index after a removal, which may have been interrupted by a crash. */
static void repair_index(fc_metrics *m)
{
    head *h = head_of(m);
    if (!h->reindex)
        return;
    for (uint32_t at = 0; at <= m->at.index_mask; at++)
        __atomic_store_n(&AT(m, index, uint32_t)[at], 0, __ATOMIC_RELAXED);
    for (uint32_t i = 0; i < h->series; i++) {
        series *s = &AT(m, series, series)[i];
        if ((s->state & PHASE) == DOOMED)
            store(&s->state, s->state - DOOMED + LIVE);
        if ((s->state & PHASE) == LIVE)
            index_series(m, i + 1);
    }
    h->free_from = 0;
    store(&h->changes, h->changes + 1);
    store(&h->reindex, 0);
}

/* Return a free record with zeroed cells and enough space, or NULL. */
static series *take_record(fc_metrics *m, uint32_t cells, uint32_t len)
{
    head *h = head_of(m);
    series *all = AT(m, series, series);
    while (h->free_from < h->series && (all[h->free_from].state & PHASE) != FREE)
        h->free_from++;
    for (series *s = all + h->free_from; s < all + h->series; s++)
        if ((s->state & PHASE) == FREE && s->cells == cells && s->text_max >= len) {
            for (uint32_t row = 0, rows = load(&h->rows); row < rows; row++)
                memset(row_of(m, row) + s->cell, 0, cells * sizeof(uint64_t));
            return s;
        }
    uint32_t cell, text;
    get_usage(m, &cell, &text);
    uint32_t text_room = series_room(m->limits.text);
    if (h->series == m->limits.series || cell + cells > series_room(m->limits.cells) || text + len > text_room)
        return NULL;
    /* Spare text lets a series with longer labels reuse the record. */
    uint32_t share = m->limits.text / m->limits.series * 3 / 4;
    all[h->series] = (series){
        .text = text, .text_max = len < share && text + share <= text_room ? share : len, .cell = cell, .cells = cells};
    store(&h->series, h->series + 1);
    return &all[h->series - 1];
}

/* Return the ID of a new series, or 0 if there is no space. */
static uint64_t add_series(fc_metrics *m, uint32_t family_no, fc_slice labels, uint32_t hash)
{
    series *s = take_record(m, cells_of(&AT(m, families, family)[family_no]), (uint32_t)labels.n);
    if (!s)
        return 0;
    uint32_t number = (uint32_t)(s - AT(m, series, series)) + 1;
    fc_slice_write(AT(m, text, char) + s->text, labels);
    store(&s->permanent, 0);
    store(&s->hash, hash);
    store(&s->family, family_no);
    store(&s->len, (uint32_t)labels.n);
    index_series(m, number);
    store(&s->state, s->state + LIVE);
    store(&head_of(m)->changes, head_of(m)->changes + 1);
    return (uint64_t)s->state << 32 | number;
}

/* Hold a series, or make it permanent if `hold` is NULL. Returns false if it is being removed. */
static bool keep(fc_metrics *m, uint64_t id, uint32_t *hold)
{
    uint32_t number = (uint32_t)id;
    series *s = &AT(m, series, series)[number - 1];
    if (hold)
        __atomic_fetch_add(&holds_of(m, (uint32_t)m->slot)[number - 1], 1, __ATOMIC_SEQ_CST);
    else
        store(&s->permanent, 1);
    bool live = load(&s->state) == id >> 32;
    if (hold && live)
        *hold = number;
    else if (hold)
        fc_metrics_drop(m, number);
    return live;
}

static int64_t get_series(fc_metrics *m, int family_no, fc_slice labels, uint32_t *hold)
{
    if (labels.n > FC_METRICS_LABELS)
        return FC_METRICS_ETEXT;
    uint32_t hash = hash_of((uint32_t)family_no, labels);
    uint64_t id = find_series(m, (uint32_t)family_no, labels, hash);
    if (!id || !keep(m, id, hold)) {
        if (fc_pidlock_acquire(&head_of(m)->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_METRICS_EBUSY;
        repair_index(m);
        if ((id = find_series(m, (uint32_t)family_no, labels, hash)) ||
            (id = add_series(m, (uint32_t)family_no, labels, hash)))
            keep(m, id, hold);
        fc_pidlock_release(&head_of(m)->lock);
    }
    return id ? AT(m, series, series)[(uint32_t)id - 1].cell : fc_metrics_overflow(m, family_no);
}

int64_t fc_metrics_series(fc_metrics *m, int family_no, fc_slice labels)
{
    return get_series(m, family_no, labels, NULL);
}

int64_t fc_metrics_hold(fc_metrics *m, int family_no, fc_slice labels, uint32_t *hold)
{
    *hold = 0;
    return get_series(m, family_no, labels, m->row ? hold : NULL);
}

void fc_metrics_drop(fc_metrics *m, uint32_t hold)
{
    if (hold)
        __atomic_fetch_sub(&holds_of(m, (uint32_t)m->slot)[hold - 1], 1, __ATOMIC_SEQ_CST);
}

static bool is_held(const fc_metrics *m, uint32_t i)
{
    for (uint32_t row = 0, rows = load(&head_of(m)->rows); row < rows; row++)
        if (load(&holds_of(m, row)[i]) && fc_pid_alive(fc_metrics_slot_pid(m, row)))
            return true;
    return false;
}

int64_t fc_metrics_remove(fc_metrics *m, const uint64_t *ids, size_t n)
{
    head *h = head_of(m);
    int64_t held = 0;
    if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
        return FC_METRICS_EBUSY;
    for (size_t k = 0; k < n; k++) {
        uint32_t i = (uint32_t)ids[k] - 1, live = (uint32_t)(ids[k] >> 32);
        series *s = &AT(m, series, series)[i];
        if (s->state != live || load(&s->permanent))
            continue;
        bool stays = is_held(m, i);
        if (!stays) {
            store(&h->reindex, 1);
            store(&s->state, live - LIVE + DOOMED);
            stays = is_held(m, i) || load(&s->permanent);
            store(&s->state, stays ? live : (live | PHASE) + 1);
        }
        held += stays;
    }
    repair_index(m);
    fc_pidlock_release(&h->lock);
    return held;
}

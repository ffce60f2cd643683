#include "inventory.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"

inventory_keyspace *inventory_find(const inventory *v, uint32_t id)
{
    for (size_t i = 0; i < v->n; i++)
        if (v->keyspaces[i].id == id)
            return &v->keyspaces[i];
    return NULL;
}

inventory_keyspace *inventory_ensure(inventory *v, uint32_t id)
{
    inventory_keyspace *ks = inventory_find(v, id);
    if (ks)
        return ks;
    if (v->n == v->cap && !FC_ARRAY_GROW(v->keyspaces, v->cap, 16))
        return NULL;
    ks = &v->keyspaces[v->n++];
    *ks = (inventory_keyspace){.id = id};
    return ks;
}

static bool has_keyspace(void *v, uint32_t id)
{
    const inventory_keyspace *ks = inventory_find(v, id);
    return ks && ks->name.p && !ks->dropped;
}

bool inventory_is_truncated(inventory *v, fc_disk *disk)
{
    return store_catalog_is_ahead(disk, v->next_keyspace, has_keyspace, v);
}

/* --- tables ----------------------------------------------------------------------------------------------------- */

int inventory_add_table(inventory_keyspace *ks, uint32_t level, const fc_table_meta *meta)
{
    if (ks->n == ks->cap && !FC_ARRAY_GROW(ks->tables, ks->cap, 16))
        return -ENOMEM;
    fc_slice a = meta->smallest, b = meta->largest;
    char *bounds = malloc(a.n + b.n + 1);
    if (bounds == NULL)
        return -ENOMEM;
    fc_slice_write(bounds, a);
    fc_slice_write(bounds + a.n, b);
    inventory_table *t = &ks->tables[ks->n++];
    *t = (inventory_table){.level = level, .meta = *meta, .bounds = bounds};
    t->meta.smallest = (fc_slice){bounds, a.n};
    t->meta.largest = (fc_slice){bounds + a.n, b.n};
    return 0;
}

void inventory_remove_table(inventory_keyspace *ks, size_t i)
{
    free(ks->tables[i].bounds);
    memmove(&ks->tables[i], &ks->tables[i + 1], (ks->n - i - 1) * sizeof *ks->tables);
    ks->n--;
}

static size_t find_table(const inventory_keyspace *ks, uint32_t level, uint64_t number)
{
    size_t i = 0;
    while (i < ks->n && (ks->tables[i].level != level || ks->tables[i].meta.number != number))
        i++;
    return i;
}

static int by_level_and_key(const void *a, const void *b)
{
    const inventory_table *x = a, *y = b;
    if (x->level != y->level)
        return x->level < y->level ? -1 : 1;
    return fc_key_compare(x->meta.smallest, y->meta.smallest);
}

void inventory_sort_tables(inventory_keyspace *ks)
{
    if (ks->n)
        qsort(ks->tables, ks->n, sizeof *ks->tables, by_level_and_key);
}

bool inventory_overlaps_previous(const inventory_keyspace *ks, size_t i)
{
    const inventory_table *a = &ks->tables[i - 1], *b = &ks->tables[i];
    int order = a->level == b->level && b->level > 0 ? fc_key_compare(a->meta.largest, b->meta.smallest) : -1;
    /* A range tombstone's exclusive end key may equal the next table's first key. */
    return order > 0 || (order == 0 && a->meta.ranges == 0);
}

bool inventory_has_table(const inventory *v, uint64_t number)
{
    for (size_t i = 0; i < v->n; i++)
        for (size_t k = 0; k < v->keyspaces[i].n; k++)
            if (v->keyspaces[i].tables[k].meta.number == number)
                return true;
    return false;
}

static void clear_tables(inventory_keyspace *ks)
{
    while (ks->n)
        inventory_remove_table(ks, ks->n - 1);
}

/* Applying manifest items */

static int apply_number(inventory *v, const fc_edit_item *item)
{
    uint64_t *known = item->id == STORE_NUMBER_NEXT_FILE       ? &v->next_file
                      : item->id == STORE_NUMBER_LAST_SEQ      ? &v->last_seq
                      : item->id == STORE_NUMBER_LOG_BEGIN     ? &v->log_begin
                      : item->id == STORE_NUMBER_NEXT_KEYSPACE ? &v->next_keyspace
                                                               : NULL;
    if (known) {
        *known = item->number;
        return 0;
    }
    if (item->id < STORE_NUMBER_FLUSHED) {
        fc_edit_add(&v->others, item);
        return v->others.error;
    }
    inventory_keyspace *ks = inventory_ensure(v, item->id - STORE_NUMBER_FLUSHED);
    if (ks == NULL)
        return -ENOMEM;
    ks->flushed_seq = item->number;
    return 0;
}

static int apply_bytes(inventory *v, const fc_edit_item *item)
{
    if (item->id == STORE_BYTES_HASH_KEY && item->bytes.n == sizeof v->hash_key) {
        memcpy(v->hash_key, item->bytes.p, sizeof v->hash_key);
        v->hash_key_known = true;
        return 0;
    }
    fc_edit_add(&v->others, item);
    return v->others.error;
}

/* Apply a manifest item that adds or removes a table. Tables are matched by both level and number, because a move
 * between levels may list the addition before the removal. */
static int apply_table(inventory *v, inventory_keyspace *ks, const fc_edit_item *item)
{
    size_t i = find_table(ks, item->level, item->table.number);
    int error = store_numbers_add(&v->mentioned, item->table.number);
    bool add = item->kind == FC_EDIT_ADD_TABLE;
    if (item->level >= FC_STORE_LEVELS || (i < ks->n) == add)
        v->contradictions++;
    if (i < ks->n)
        inventory_remove_table(ks, i);
    return error == 0 && add && item->level < FC_STORE_LEVELS ? inventory_add_table(ks, item->level, &item->table)
                                                              : error;
}

int inventory_item(void *ctx, const fc_edit_item *item)
{
    inventory *v = ctx;
    if (item->kind == FC_EDIT_NUMBER)
        return apply_number(v, item);
    if (item->kind == FC_EDIT_BYTES)
        return apply_bytes(v, item);
    v->contradictions += item->kind != FC_EDIT_KEYSPACE && inventory_find(v, item->keyspace) == NULL;
    inventory_keyspace *ks = inventory_ensure(v, item->keyspace);
    if (ks == NULL)
        return -ENOMEM;
    if (item->kind == FC_EDIT_DROP) {
        ks->dropped = true;
        clear_tables(ks);
    } else if (item->kind == FC_EDIT_KEYSPACE) {
        ks->dropped = false;
        return store_key_set(&ks->name, item->name) < 0 || store_key_set(&ks->options, item->bytes) < 0 ? -ENOMEM : 0;
    } else if (item->kind == FC_EDIT_ADD_TABLE || item->kind == FC_EDIT_REMOVE_TABLE) {
        return apply_table(v, ks, item);
    }
    return 0; /* Ignore the remaining item kind, compaction cursors, which the store does not use. */
}

void inventory_clear(inventory *v)
{
    for (size_t i = 0; i < v->n; i++) {
        clear_tables(&v->keyspaces[i]);
        free(v->keyspaces[i].tables);
        free(v->keyspaces[i].name.p);
        free(v->keyspaces[i].options.p);
    }
    v->n = 0;
    v->contradictions = 0;
    fc_edit_clear(&v->others);
}

void inventory_free(inventory *v)
{
    inventory_clear(v);
    free(v->keyspaces);
    free(v->mentioned.items);
    fc_edit_free(&v->others);
    *v = (inventory){0};
}

/* Encoding the inventory as a manifest edit */

static void put_keyspace(fc_edit *e, const inventory_keyspace *ks)
{
    fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_KEYSPACE,
                                   .keyspace = ks->id,
                                   .name = {ks->name.p, ks->name.n},
                                   .bytes = {ks->options.p, ks->options.n}});
    if (ks->flushed_seq)
        store_edit_number(e, STORE_NUMBER_FLUSHED + ks->id, ks->flushed_seq);
    for (size_t i = 0; i < ks->n; i++)
        fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_ADD_TABLE,
                                       .keyspace = ks->id,
                                       .level = ks->tables[i].level,
                                       .table = ks->tables[i].meta});
}

void inventory_edit(const inventory *v, fc_edit *e)
{
    fc_edit_item item;
    if (v->hash_key_known)
        fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_BYTES,
                                       .id = STORE_BYTES_HASH_KEY,
                                       .bytes = {v->hash_key, sizeof v->hash_key}});
    store_edit_number(e, STORE_NUMBER_NEXT_FILE, v->next_file);
    store_edit_number(e, STORE_NUMBER_LAST_SEQ, v->last_seq);
    store_edit_number(e, STORE_NUMBER_LOG_BEGIN, v->log_begin);
    store_edit_number(e, STORE_NUMBER_NEXT_KEYSPACE, v->next_keyspace);
    for (size_t at = 0; fc_edit_next((fc_slice){v->others.p, v->others.n}, &at, &item) == 1;)
        fc_edit_add(e, &item);
    for (size_t i = 0; i < v->n; i++)
        if (!v->keyspaces[i].dropped)
            put_keyspace(e, &v->keyspaces[i]);
}

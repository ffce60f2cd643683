/* A list of strings, stored as an array of nodes. Each node is a pack (pack.h, like a Redis listpack) of about
 * LIST_PACK bytes.
 *
 * The array has spare capacity at both ends, so pushes and pops are cheap. Access by index sums the nodes' item counts
 * and then scans one node. Linked nodes (Redis' quicklist) were slower: their cache misses are serial, while those of
 * an array overlap. */
#pragma once

#include "pack.h"

#define LIST_PACK 4096u /* Target size of a list node in bytes. A longer item gets its own node. */

typedef struct list_view list_view;

typedef struct list {
    pack **packs;
    uint32_t first, used, capacity;
    bool tracked; /* Changes go to the undo log (undo.h). */
    uint64_t count;
    uint64_t bytes;     /* Total encoded size of the list's items. */
    uint64_t allocated; /* Heap memory that the list's nodes occupy. */
    list_view *view;    /* NULL unless a snapshot is serializing the list. */
} list;

/* The position of an item, or of the end of the list. Valid until the next modification. */
typedef struct list_pos {
    uint32_t pack; /* Index of the list node that holds the item, relative to list.first. */
    uint32_t at;
} list_pos;

list *list_new(void);
/* Makes `p`, which must not be empty, the list's last node. */
void list_append_pack(list *l, pack *p);

void list_push(list *l, bool back, fc_slice text);
/* These functions return or remove the first item, or the last if `back` is set. The list must not be empty. */
fc_slice list_end(const list *l, bool back);
void list_drop_end(list *l, bool back);
/* Keeps only the items with indexes in [from, to). */
void list_trim(list *l, uint64_t from, uint64_t to);

/* Returns the position of the item at `index`. REQUIRES: index <= l->count. */
list_pos list_seek(const list *l, uint64_t index);
fc_slice list_get(const list *l, list_pos where);
/* These functions return the next or previous position. The caller must stay within the list. */
list_pos list_after(const list *l, list_pos where);
list_pos list_before(const list *l, list_pos where);

/* Inserts `text` before the item at `where`. */
void list_insert(list *l, list_pos where, fc_slice text);
void list_set(list *l, list_pos where, fc_slice text);
/* Removes an item and returns the new position of its successor. */
list_pos list_remove(list *l, list_pos where);

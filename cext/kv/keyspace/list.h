/* list.h - strings in a row: packs of about LIST_PACK bytes, and an array of them.
 *
 * Both ends are cheap, and the middle costs a walk over the packs' counts and one in a pack. The array has room
 * before and behind what it holds, as a pack does. A list of chained packs (Redis' quicklist) lost: walking waits for
 * memory at each of them, while the processor fetches the counts of an array's packs side by side.
 */
#ifndef FC_KV_KEYSPACE_LIST_H
#define FC_KV_KEYSPACE_LIST_H

#include "pack.h"

#define LIST_PACK 4096u /* bytes; an item that is longer has a pack of its own */

typedef struct list_picture list_picture;

typedef struct list {
    pack **packs;
    uint32_t first, used, room;
    bool tracked; /* Changes go to the undo log (undo.h). */
    uint64_t count;
    uint64_t bytes;        /* of all packs' entries */
    list_picture *picture; /* NULL: nobody writes one */
} list;

/* Where an item lies, until the next change. At the end of a list: the position behind its last item. */
typedef struct list_place {
    uint32_t pack; /* from the first one used */
    uint32_t at;
} list_place;

list *list_new(void);

void list_push(list *l, bool back, fc_slice text);
/* An item at an end, and away with it. REQUIRES (all of these): there is one. */
fc_slice list_end(const list *l, bool back);
void list_drop_end(list *l, bool back);
/* All but the items from .. to - 1. */
void list_trim(list *l, uint64_t from, uint64_t to);

/* REQUIRES: index <= l->count. */
list_place list_seek(const list *l, uint64_t index);
fc_slice list_get(const list *l, list_place where);
/* The place behind this item, or before this place; the caller counts. */
list_place list_after(const list *l, list_place where);
list_place list_before(const list *l, list_place where);

/* Before the item there. */
void list_insert(list *l, list_place where, fc_slice text);
void list_set(list *l, list_place where, fc_slice text);
/* Returns where the item behind it is now. */
list_place list_remove(list *l, list_place where);

#endif

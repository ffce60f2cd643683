/* Iterates over the items of a collection in an RDB value, and validates their container on the way.
 *
 *     rdb_items it;
 *     rdb_items_open(&it, r, RDB_LISTPACK);
 *     for (rdb_item item; rdb_items_next(&it, &item);)
 *         ...
 *     rdb_items_close(&it);      errors are in `r` */
#pragma once

#include "format.h"

typedef enum rdb_container {
    RDB_STRINGS, /* A count, and as many strings. */
    RDB_PAIRS,   /* A count, and twice as many strings. */
    /* Each of the others is the contents of one string. */
    RDB_ZIPLIST,
    RDB_LISTPACK,
    RDB_ZIPMAP,
    RDB_INTSET,
} rdb_container;

/* A string, or an integer that stands for its decimal form. It does not point into itself, so it can be copied. */
typedef struct rdb_item {
    fc_slice text; /* text.p is NULL for an integer. */
    int64_t integer;
} rdb_item;

#define RDB_DIGITS_MAX 21u
/* Returns the item as text, which for an integer is written to `digits`. */
fc_slice rdb_item_text(rdb_item item, char digits[RDB_DIGITS_MAX]);

typedef struct rdb_items {
    rdb_reader *r;
    rdb_container container;
    rdb_reader packed; /* Reads the string that holds the container. */
    /* Where that string starts in `r` if it is compressed, and otherwise NULL. Errors inside it are reported there. */
    const char *compressed_at;
    const char *item_at; /* Start of the last item, in `packed` if that is used. */
    uint64_t count;      /* Items read so far. */
    uint64_t declared;   /* The count in the header, or UINT64_MAX if the header does not have it. */
    uint64_t tail;       /* Ziplist: the offset of the last item according to the header. */
    unsigned width;      /* Intset: bytes per integer. */
    int64_t previous;    /* Intset: the last integer. */
    fc_grow buffers[2];
} rdb_items;

void rdb_items_open(rdb_items *it, rdb_reader *r, rdb_container container);
/* Reads the next item. Returns false at the end or after an error. The items of RDB_STRINGS and RDB_PAIRS stay valid
 * during one more call, and all others until the end. */
bool rdb_items_next(rdb_items *it, rdb_item *item);
/* Reads an item that must exist. After an error, it is the integer 0. */
rdb_item rdb_items_require(rdb_items *it);
/* Records an error at the last item, and returns false. */
bool rdb_items_fail(rdb_items *it, const char *error);
void rdb_items_close(rdb_items *it);

#define RDB_BACK_LENGTH_MAX 5u
/* Encodes the size of a listpack entry, which follows the entry so that the listpack can be read backwards. Returns the
 * number of bytes. */
size_t rdb_put_back_length(char out[RDB_BACK_LENGTH_MAX], uint64_t size);

/* A spool holds a message body: its older bytes in an unlinked temporary file, and the newer ones in memory.
 *
 * Invariants
 *  1. Bytes leave memory only after they were written, so a failed write loses nothing. The spool then stays full.
 *  2. The producer must stop while spool_full is true. It may overshoot by the bytes that it has already received.
 *  3. At most one file operation is in progress, on a thread. Each reader's `wake` callback runs after it, and never
 *     inside one of the functions below.
 *  4. Memory, disk space and files are charged to the client's account (fc/base/budget.h). */
#pragma once

#include "fc/proxy/proxy.h"

/* A larger body moves to a file. So does a smaller one while its client is short of memory. */
#define SPOOL_MEMORY_BYTES (256u << 10)

typedef enum spool_kind {
    SPOOL_REQUEST,  /* Keeps all bytes, so that they can be read again. */
    SPOOL_MEMORY,   /* Likewise, but never uses a file. Only a shortage of memory makes it full. */
    SPOOL_RESPONSE, /* Discards bytes once they are read. */
} spool_kind;

/* A reference to a spool, with its own read position. */
typedef struct spool_reader spool_reader;

/* Create a spool and return its first reader, or NULL if allocation fails. */
spool_reader *spool_open(fc_proxy *proxy, fc_account client, spool_kind kind, void (*wake)(void *owner), void *owner);
/* Reserve a file of `length` bytes for an empty spool. Returns false if that exceeds the client's share. */
bool spool_reserve(spool_reader *reader, uint64_t length);
/* Return whether the client has many unread responses, and so little of its share left that more might not fit. */
bool spool_overused_by(const fc_proxy *proxy, fc_account client);
/* Return a second reader of a request body. Call this at most once for a spool. */
spool_reader *spool_share(spool_reader *first, void (*wake)(void *owner), void *owner);
/* Release *reader and set it to NULL. The spool is freed after its last reader. */
void spool_close(spool_reader **reader);

/* Append `n` bytes. `buf` is the buffer that contains them, or NULL. Returns 0 or -ENOMEM. */
int spool_append(spool_reader *reader, fc_buf *buf, const char *p, size_t n);
bool spool_full(const spool_reader *reader);
/* Return whether the file cannot take more bytes, because of a limit or an error. */
bool spool_exhausted(const spool_reader *reader);

/* Take the next bytes. Returns 1 if it has set *out, whose buffer the caller must release; 0 at the end, or if the
 * caller must wait for `wake`; or -errno. */
int spool_read(spool_reader *reader, fc_seg *out);
void spool_rewind(spool_reader *reader);
uint64_t spool_length(const spool_reader *reader);
uint64_t spool_unread(const spool_reader *reader);

/* Write and flush bytes until `to` is full or none are available. Returns 0, -EPIPE if the connection is broken, or
 * another -errno if the spool cannot be read. */
int spool_send(spool_reader *reader, fc_conn *to);

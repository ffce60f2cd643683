/* Static files. resolve.c maps a request to a file, response.c writes the head, and body.c sends the body. disk.c makes
 * the system calls that may block, and file_cache.c keeps recently used files open. */
#pragma once

#include <sys/stat.h>

#include "proxy/disk/file_io.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "static.h"

/* Files up to this size are read when they are opened, and copied into the buffer of the response head. */
#define STATIC_INLINE_MAX 16384

/* --- disk.c; thread-safe ------------------------------------------------------------------------------------------ */

typedef struct static_handle {
    int fd;
    struct stat stat;
    char *content; /* The whole file if it has at most STATIC_INLINE_MAX bytes, and otherwise NULL. */
    char tail[32]; /* The last bytes of a larger file. */
} static_handle;

/* Open the regular file `path` without leaving the directory `root`, or anywhere if `root` is empty. With
 * `follows_links`, symbolic links may leave it. Returns 0, -EISDIR, -ENOENT if there is nothing to serve, -EXDEV for a
 * link that is not followed, or another -errno. Without `may_block`, the only other error is -EAGAIN. */
int static_open(const char *root, const char *path, bool follows_links, bool may_block, static_handle *out);
void static_close(static_handle *handle);
/* Return whether a file without `content` was overwritten or truncated since it was opened. One that has grown and kept
 * its former last bytes is taken to be appended to, like a log. */
bool static_is_overwritten(const static_handle *handle);
/* Return whether samples of the byte range are in the page cache. False also means that the file system cannot tell. */
bool static_is_resident(int fd, uint64_t from, uint64_t to);
/* Block until the byte range is in the page cache. Returns 0 or -errno. */
int static_prefetch(int fd, uint64_t from, uint64_t to);

static inline uint64_t static_time_ns(struct timespec t)
{
    return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec;
}

/* --- file_cache.c ------------------------------------------------------------------------------------------------- */

/* A byte range that is assumed to stay in the page cache until `until_ms`. */
typedef struct static_window {
    uint64_t from, to, until_ms;
} static_window;

/* An open file, shared by all requests for it. */
typedef struct static_file {
    struct static_file *next, **link;
    fc_buf *mem; /* Contains this struct. The cache, each transfer and each queued file segment hold a reference. */
    static_handle handle;
    uint64_t valid_until_ms; /* When the path must be resolved again. 0 if it now names another file. */
    static_window resident;
    uint32_t absent_codings; /* Mask of the fc_coding values for which no precompressed file was found. */
    char modified[FC_DATE_LEN];
    size_t key_len;
    char key[];
} static_file;

/* Return a reference to the unchanged file with this key, or NULL. */
static_file *static_cache_find(fc_proxy *proxy, fc_slice key);
/* Take ownership of `handle` and return a reference to its file, or NULL if descriptors or memory are short. */
static_file *static_cache_add(const fc_http_req *req, fc_slice key, static_handle *handle);
/* Release a reference. `file` may be NULL. */
void static_cache_release(fc_proxy *proxy, static_file *file);

/* --- transfer.c --------------------------------------------------------------------------------------------------- */

/* The state of one request. It outlives the exchange if `op` is still running. */
typedef struct static_transfer {
    exchange_context context;
    proxy_file_op op; /* op.owner is the exchange. */
    bool busy;        /* Whether `op` is running. */
    int result;       /* The result of `op`. */
    void (*resume)(fc_exchange *ex, int result);
    fc_proxy *proxy;
    static_handle opened; /* A file that is not in the cache yet, if its descriptor is not -1. */
    static_file *file;
    fc_slice type;
    fc_coding coding; /* The coding of the precompressed file that is being opened or sent. */
    uint32_t tried_codings;
    uint32_t next_suffix;
    size_t name_len;   /* Length of the path without a suffix or an index. */
    bool is_directory; /* The request's path ends with a slash. */
    bool may_redirect, met_link;
    uint64_t at, end; /* The bytes that remain to be sent. */
    static_window resident;
    fc_timer yield;
    fc_text path; /* The file's path, which is part of `key`. */
    char key[];   /* A byte for `follows_links`, the root, a NUL and the path. */
} static_transfer;

extern const context_type static_type;
static inline static_transfer *transfer_of(const fc_exchange *ex) { return exchange_context_of(ex, &static_type); }
/* Add the context, with capacity for a path of `path_max` bytes. Returns false if out of memory. */
bool static_transfer_begin(fc_exchange *ex, fc_slice root, size_t path_max);
static inline static_transfer *static_transfer_of(proxy_file_op *op)
{
    return FC_CONTAINER_OF(op, static_transfer, op);
}
/* Call `run` on a thread, and then `resume` on the event loop unless the exchange has ended. */
void static_run_blocking(fc_exchange *ex, void (*run)(proxy_file_op *op), void (*resume)(fc_exchange *ex, int result));
/* End the exchange because of a -errno, where -ESTALE means that the file changed. */
void static_fail(fc_exchange *ex, int error);

/* --- response.c --------------------------------------------------------------------------------------------------- */

/* Respond with the transfer's file. */
void static_respond(fc_exchange *ex);

/* --- body.c ------------------------------------------------------------------------------------------------------- */

/* Send more of the file. */
void static_drain(fc_exchange *ex);

/* A worker's open static files.
 *
 * Each hit is checked with fstat, which reveals at once that the file was edited, replaced or deleted. It does not
 * reveal a change of a directory or symbolic link on the path, so the path is resolved again after VALID_MS. */
#include <stdlib.h>
#include <time.h>

#include "fc/ds/list.h"
#include "fc/net/accept.h"
#include "internal.h"

#define VALID_MS 100
#define SWEEP_MS 1000
#define BUCKETS 1024
/* Larger files are closed on a thread, because the last close of a deleted file frees its blocks. */
#define CLOSE_INLINE_MAX (8 << 20)

typedef struct static_cache {
    fc_proxy *proxy;
    uint32_t open;
    uint32_t keep_max; /* While more files are open, a file is closed as soon as it is unused. */
    fc_timer sweep;
    fc_fd_pool fd_pool;
    static_file *buckets[BUCKETS];
} static_cache;

/* --- closing ------------------------------------------------------------------------------------------------------ */

typedef struct close_op {
    proxy_file_op op;
    static_handle handle;
} close_op;

static void run_close(proxy_file_op *op) { static_close(&FC_CONTAINER_OF(op, close_op, op)->handle); }
static void free_close_op(proxy_file_op *op) { free(FC_CONTAINER_OF(op, close_op, op)); }

static void remove_file(static_cache *cache, static_file *file)
{
    close_op *closing = file->handle.stat.st_size > CLOSE_INLINE_MAX ? malloc(sizeof *closing) : NULL;
    if (closing)
        *closing = (close_op){{.run = run_close, .done = free_close_op}, file->handle};
    if (!closing || proxy_file_submit(cache->proxy, &closing->op) < 0) {
        free(closing);
        static_close(&file->handle);
    }
    FC_LIST_REMOVE(file);
    cache->open--;
    fc_buf_unref(file->mem);
}

/* Close the unused files that expire by `by_ms`, and return whether there were any. */
static bool remove_unused(static_cache *cache, uint64_t by_ms)
{
    uint32_t before = cache->open;
    for (size_t i = 0; i < BUCKETS && cache->open; i++)
        for (static_file *file = cache->buckets[i], *next; file; file = next) {
            next = file->next;
            if (file->mem->refs == 1 && file->valid_until_ms <= by_ms)
                remove_file(cache, file);
        }
    return cache->open < before;
}

static void schedule_sweep(static_cache *cache)
{
    fc_loop *loop = cache->proxy->server.loop;
    if (cache->open && !fc_timer_armed(&cache->sweep))
        fc_loop_timer(loop, &cache->sweep, fc_loop_now_ms(loop) + SWEEP_MS);
}

static void on_sweep(fc_timer *timer, void *loop)
{
    static_cache *cache = FC_CONTAINER_OF(timer, static_cache, sweep);
    remove_unused(cache, fc_loop_now_ms(loop));
    schedule_sweep(cache);
}

static bool on_descriptor_shortage(fc_fd_pool *pool)
{
    return remove_unused(FC_CONTAINER_OF(pool, static_cache, fd_pool), UINT64_MAX);
}

void static_cache_release(fc_proxy *proxy, static_file *file)
{
    static_cache *cache = proxy->static_cache;
    if (file && --file->mem->refs == 1 && (!file->valid_until_ms || cache->open > cache->keep_max))
        remove_file(cache, file);
}

void static_stop(fc_proxy *proxy)
{
    static_cache *cache = proxy->static_cache;
    if (!cache)
        return;
    proxy_file_io_stop(proxy); /* Running operations refer to files. */
    remove_unused(cache, UINT64_MAX);
    fc_loop_timer_cancel(proxy->server.loop, &cache->sweep);
    fc_fd_pool_remove(&cache->fd_pool);
    free(cache);
    proxy->static_cache = NULL;
}

/* --- finding and adding ------------------------------------------------------------------------------------------- */

static static_cache *cache_of(fc_proxy *proxy)
{
    static_cache *cache = proxy->static_cache;
    if (cache || !(cache = calloc(1, sizeof *cache)))
        return cache;
    cache->proxy = proxy;
    cache->keep_max = fc_fd_share();
    cache->sweep.fn = on_sweep;
    cache->fd_pool.close_one = on_descriptor_shortage;
    fc_fd_pool_add(proxy->server.loop, &cache->fd_pool);
    return proxy->static_cache = cache;
}

static static_file **bucket_of(static_cache *cache, fc_slice key)
{
    return &cache->buckets[fc_hash(&cache->proxy->hash_key, key.p, key.n) % BUCKETS];
}

static static_file *find(static_cache *cache, fc_slice key)
{
    for (static_file *file = cache ? *bucket_of(cache, key) : NULL; file; file = file->next)
        if (file->valid_until_ms && fc_slice_equal(key, (fc_slice){file->key, file->key_len}))
            return file;
    return NULL;
}

static bool is_same_version(const struct stat *a, const struct stat *b)
{
    return a->st_ino == b->st_ino && a->st_dev == b->st_dev && a->st_size == b->st_size && a->st_nlink == b->st_nlink &&
           static_time_ns(a->st_mtim) == static_time_ns(b->st_mtim) &&
           static_time_ns(a->st_ctim) == static_time_ns(b->st_ctim);
}

static_file *static_cache_find(fc_proxy *proxy, fc_slice key)
{
    static_file *file = find(proxy->static_cache, key);
    struct stat now;
    if (!file || file->valid_until_ms <= fc_loop_now_ms(proxy->server.loop) || fstat(file->handle.fd, &now) < 0 ||
        !now.st_nlink || !is_same_version(&now, &file->handle.stat))
        return NULL;
    fc_buf_ref(file->mem);
    return file;
}

/* Return whether the request may keep another file open for as long as its client takes to read it. One descriptor is
 * reserved for each connection, so further streams and pipelined requests share a budget. */
static bool may_hold_descriptor(const static_cache *cache, const fc_http_req *req)
{
    bool extra = req->conn->extra_stream || req->conn->conn.out.len;
    return fc_fd_available(req->server->loop, FC_FD_UPSTREAM) &&
           (!extra || cache->open < cache->keep_max + fc_fd_extra_max(req->server->loop, req->server->stats.open) / 2);
}

static static_file *insert(static_cache *cache, fc_slice key, const struct stat *stat)
{
    fc_buf *mem = fc_buf_get(cache->proxy->server.loop->bufs, sizeof(static_file) + key.n);
    if (!mem)
        return NULL;
    static_file *file = (static_file *)(void *)mem->data, **bucket = bucket_of(cache, key);
    *file = (static_file){.mem = mem, .handle = {.fd = -1, .stat = *stat}, .key_len = key.n};
    memcpy(file->key, key.p, key.n);
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now); /* Last-Modified must not be in the future (RFC 9110 8.8.2.1). */
    fc_date_format(stat->st_mtime < now.tv_sec ? stat->st_mtime : now.tv_sec, file->modified);
    FC_LIST_PUSH(bucket, file);
    cache->open++;
    schedule_sweep(cache);
    return file;
}

static_file *static_cache_add(const fc_http_req *req, fc_slice key, static_handle *handle)
{
    static_cache *cache = cache_of(proxy_of(req));
    static_file *file = find(cache, key);
    if (file && !is_same_version(&handle->stat, &file->handle.stat)) {
        file->valid_until_ms = 0;
        if (file->mem->refs == 1)
            remove_file(cache, file);
        file = NULL;
    }
    if (!file && cache && (handle->content || may_hold_descriptor(cache, req)) &&
        (file = insert(cache, key, &handle->stat))) {
        file->handle.fd = handle->fd;
        memcpy(file->handle.tail, handle->tail, sizeof handle->tail);
        handle->fd = -1;
    }
    if (file) {
        /* Take the new content even for the same version, because coarse timestamps can hide an edit. */
        free(file->handle.content);
        file->handle.content = handle->content;
        handle->content = NULL;
        file->absent_codings = 0;
        file->valid_until_ms = fc_loop_now_ms(req->server->loop) + VALID_MS;
        fc_buf_ref(file->mem);
    }
    static_close(handle);
    return file;
}

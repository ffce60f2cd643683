/* Maps a request to a static file: the file itself, its directory's index or a name with a suffix, then the upstream or
 * the fallback, and finally a precompressed form of the file that was found. */
#include <errno.h>
#include <limits.h>

#include "internal.h"
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/url.h"
#include "proxy/percent.h"

#define SUFFIX_LEN 3
#define DEFAULT_TYPE "application/octet-stream"
#define PRECOMPRESSED (1u << FC_CODING_GZIP | 1u << FC_CODING_BR)

static const char *const suffixes[FC_CODING_COUNT] = {[FC_CODING_GZIP] = ".gz", [FC_CODING_BR] = ".br"};

static void open_file(fc_exchange *ex);

/* --- paths -------------------------------------------------------------------------------------------------------- */

static fc_slice path_of(const static_transfer *t) { return (fc_slice){t->path.start, fc_text_len(&t->path)}; }
static fc_slice key_of(const static_transfer *t) { return (fc_slice){t->key, (size_t)(t->path.p - t->key)}; }
static bool has_upstream(const fc_route *route) { return route->upstream || route->split; }

/* Return whether a decoded path has a dot segment, or a hidden name that the route does not serve. */
static bool is_hidden(fc_slice path, bool dotfiles)
{
    for (const char *p = path.p, *end = p + path.n, *stop; p < end; p = stop + (stop < end)) {
        if (!(stop = memchr(p, '/', (size_t)(end - p))))
            stop = end;
        fc_slice name = {p, (size_t)(stop - p)};
        if (*p == '.' && (dotfiles ? name.n <= 2 && stop[-1] == '.' : !fc_slice_is_nocase(name, ".well-known")))
            return true;
    }
    return false;
}

static void put_encoded_path(fc_text *out, fc_slice path)
{
    for (size_t i = 0; i < path.n; i++)
        if (path.p[i] == '/' || percent_is_unreserved((unsigned char)path.p[i]))
            fc_text_put(out, &path.p[i], 1);
        else
            percent_put_escape(out, (unsigned char)path.p[i]);
}

/* Return whether the URL of the file `name` belongs to a route with an access check that the route of this request
 * lacks. */
static bool is_protected(fc_exchange *ex, fc_slice name)
{
    char buffer[3 * PATH_MAX];
    fc_text url = fc_text_at(buffer, sizeof buffer);
    put_encoded_path(&url, ex->route->files->prefix);
    FC_TEXT_LIT(&url, "/");
    put_encoded_path(&url, name);
    fc_router_request q = exchange_router_request(ex);
    q.path = (fc_slice){buffer, fc_text_len(&url)};
    return url.overflow || !fc_router_grants_access(ex->table->router, &q, ex->match.rank, proxy_of(ex->req)->scratch);
}

static bool has_coding_suffix(fc_slice path)
{
    for (int coding = FC_CODING_GZIP; coding <= FC_CODING_BR && path.n > SUFFIX_LEN; coding++)
        if (fc_slice_is_nocase((fc_slice){path.p + path.n - SUFFIX_LEN, SUFFIX_LEN}, suffixes[coding]))
            return true;
    return false;
}

/* Return whether `name` has the content of a protected URL: a precompressed file has that of its original, and an index
 * that of its directory. */
static bool has_protected_alias(fc_exchange *ex, fc_slice name)
{
    if (has_coding_suffix(name)) {
        name.n -= SUFFIX_LEN;
        if (is_protected(ex, name))
            return true;
    }
    const char *slash = memrchr(name.p, '/', name.n);
    fc_slice directory = {name.p, slash ? (size_t)(slash + 1 - name.p) : 0};
    return fc_slice_equal((fc_slice){name.p + directory.n, name.n - directory.n}, ex->route->files->index) &&
           is_protected(ex, directory);
}

/* Set the transfer's path from the canonical form of the request's path, which is the one that routes match. Returns
 * false if it names nothing that may be served. */
static bool map_path(fc_exchange *ex)
{
    const fc_router_match *match = &ex->match;
    const fc_static_files *files = ex->route->files;
    static_transfer *t = transfer_of(ex);
    char buffer[PATH_MAX];
    if (match->path.n > sizeof buffer)
        return false;
    fc_slice url = {buffer, fc_path_variant(match->path, 0, buffer)};
    size_t prefix = fc_slice_common_prefix(url, files->prefix);
    if (prefix < files->prefix.n || (prefix < url.n && url.p[prefix] != '/'))
        return false;
    bool is_root = prefix + 1 >= url.n;
    fc_slice name = is_root ? SLICE(".") : skip(url, prefix + 1);
    if (!is_root && is_hidden(name, files->dotfiles || ex->redirects.kind == REDIRECT_UPSTREAM))
        return false;
    t->is_directory = url.p[url.n - 1] == '/';
    t->name_len = name.n - (t->is_directory && !is_root);
    fc_text_slice(&t->path, name);
    return true;
}

/* Append `suffix` to the request's name. Returns false if the result must not be served. */
static bool select_name(fc_exchange *ex, fc_slice suffix)
{
    const fc_static_files *files = ex->route->files;
    static_transfer *t = transfer_of(ex);
    bool is_root = t->name_len == 1 && *t->path.start == '.';
    t->path.p = t->path.start + t->name_len;
    t->may_redirect =
        !suffix.n && !t->is_directory && files->suffixes_len == 1 && files->index.n && !has_upstream(ex->route);
    if (!suffix.n && !t->is_directory)
        return !has_protected_alias(ex, path_of(t));
    if (suffix.n ? is_root && *suffix.p != '/' : !files->index.n)
        return false;
    if (!suffix.n)
        FC_TEXT_LIT(&t->path, "/");
    fc_text_slice(&t->path, suffix.n ? suffix : files->index);
    fc_slice name = skip(path_of(t), is_root ? strlen("./") : 0);
    return !is_protected(ex, name) && !has_protected_alias(ex, name);
}

static fc_slice media_type_of(const fc_static_files *files, fc_slice path)
{
    char buffer[FC_EXTENSION_MAX];
    fc_text lower = fc_text_at(buffer, sizeof buffer);
    const char *dot = memrchr(path.p, '.', path.n);
    if (dot)
        fc_text_lower(&lower, (fc_slice){dot + 1, (size_t)(path.p + path.n - dot - 1)});
    for (uint32_t low = 0, high = files->types_len; low < high;) {
        uint32_t middle = (low + high) / 2;
        int order = fc_slice_compare((fc_slice){buffer, fc_text_len(&lower)}, files->types[middle].extension);
        if (order == 0)
            return files->types[middle].type;
        if (order < 0)
            high = middle;
        else
            low = middle + 1;
    }
    return (fc_slice){DEFAULT_TYPE, sizeof DEFAULT_TYPE - 1};
}

/* --- outcomes ----------------------------------------------------------------------------------------------------- */

/* Redirect to the directory's canonical path. That has no repeated slash or raw backslash, so it cannot name a host. */
static void redirect_to_directory(fc_exchange *ex)
{
    fc_slice path = path_of(transfer_of(ex));
    response *r = exchange_new_response(ex, FROM_GATEWAY, 301);
    fc_text *out = &r->message.text;
    fc_http1_field location = message_begin_header(&r->message, SLICE("Location"));
    fc_text_slice(out, exchange_forwarded_prefix(ex->req));
    put_encoded_path(out, ex->route->files->prefix);
    if (!fc_slice_is_nocase(path, ".")) {
        FC_TEXT_LIT(out, "/");
        put_encoded_path(out, path);
    }
    FC_TEXT_LIT(out, "/");
    if (ex->req->head.query.len)
        exchange_put_public_query(out, ex, ex->route);
    message_end_header(&r->message, location);
    exchange_respond(ex, r, SLICE(""));
}

/* Redirect to the fallback, which keeps the request's query unless it has its own. */
static bool fall_back(fc_exchange *ex)
{
    char buffer[FC_BUF_MEDIUM];
    fc_text uri = fc_text_at(buffer, sizeof buffer);
    fc_slice fallback = ex->route->files->fallback;
    fc_text_slice(&uri, fallback);
    if (ex->req->head.has_query && !memchr(fallback.p, '?', fallback.n)) {
        FC_TEXT_LIT(&uri, "?");
        fc_text_slice(&uri, fc_http_slice(ex->req, ex->req->head.query));
    }
    return exchange_redirect(ex, (fc_slice){buffer, fc_text_len(&uri)}, REDIRECT_FALLBACK);
}

/* Return whether the route has a fallback, and this is not the request for it. */
static bool may_fall_back(const fc_exchange *ex)
{
    fc_slice fallback = ex->route->files->fallback;
    return fallback.n && !(ex->redirects.kind == REDIRECT_FALLBACK &&
                           fc_slice_equal(take_until(&fallback, "?"), fc_http_slice(ex->req, ex->req->head.path)));
}

static void on_missing(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    if (has_upstream(ex->route)) {
        exchange_detach(ex, &t->context);
        exchange_resume(ex);
    } else if (may_fall_back(ex)) {
        fall_back(ex);
    } else if (t->met_link) {
        exchange_send_error(ex, PROBLEM_FILE_LINK,
                            "a symbolic link leaves the directory, and follow_symlinks is not set", NULL);
    } else {
        exchange_send_error(ex, PROBLEM_NO_FILE, "no file exists at this path", NULL);
    }
}

static void try_next_name(fc_exchange *ex)
{
    const fc_static_files *files = ex->route->files;
    static_transfer *t = transfer_of(ex);
    while (!files->file.n && t->next_suffix < files->suffixes_len)
        if (select_name(ex, files->suffixes[t->next_suffix++])) {
            open_file(ex);
            return;
        }
    on_missing(ex);
}

/* Open the best precompressed file that has not been tried, or respond with the original if there is none. */
static void try_precompressed(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    if (ex->route->files->precompressed) {
        fc_accept_coding accepted = exchange_accepted_codings(ex);
        t->coding = fc_accept_coding_best(&accepted, PRECOMPRESSED & ~(t->tried_codings | t->file->absent_codings));
    }
    if (t->coding == FC_CODING_IDENTITY) {
        static_respond(ex);
        return;
    }
    t->tried_codings |= 1u << t->coding;
    fc_text_put(&t->path, suffixes[t->coding], SUFFIX_LEN);
    open_file(ex);
}

static void on_found(fc_exchange *ex, static_file *file)
{
    static_transfer *t = transfer_of(ex);
    static_cache_release(t->proxy, t->file);
    t->file = file;
    if (t->coding != FC_CODING_IDENTITY) {
        static_respond(ex);
        return;
    }
    t->type = media_type_of(ex->route->files, path_of(t));
    try_precompressed(ex);
}

static void on_opened(fc_exchange *ex, int result)
{
    static_transfer *t = transfer_of(ex);
    static_file *file = result == 0 ? static_cache_add(ex->req, key_of(t), &t->opened) : NULL;
    if (file) {
        on_found(ex, file);
    } else if (t->coding != FC_CODING_IDENTITY) {
        t->file->absent_codings |= 1u << t->coding;
        t->path.p -= SUFFIX_LEN;
        try_precompressed(ex);
    } else if (result == -EISDIR && t->may_redirect) {
        redirect_to_directory(ex);
    } else if (result == -EISDIR || result == -ENOENT || result == -EXDEV) {
        t->met_link |= result == -EXDEV;
        try_next_name(ex);
    } else {
        static_fail(ex, result ? result : -EMFILE);
    }
}

static void run_open(proxy_file_op *op)
{
    static_transfer *t = static_transfer_of(op);
    t->result = static_open(t->key + 1, t->path.start, t->key[0], true, &t->opened);
}

static void open_file(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    static_file *file = static_cache_find(t->proxy, key_of(t));
    if (file) {
        on_found(ex, file);
        return;
    }
    *t->path.p = 0;
    int result = static_open(t->key + 1, t->path.start, t->key[0], false, &t->opened);
    if (result == -EAGAIN)
        static_run_blocking(ex, run_open, on_opened);
    else
        on_opened(ex, result);
}

/* Write the route's directory. Returns false if that depends on a host, and the request has none. A valid host has no
 * slash and does not start with a dot (routing/request_check.c). */
static bool put_root(fc_text *out, const fc_exchange *ex)
{
    const fc_static_files *files = ex->route->files;
    fc_text_slice(out, files->directory);
    if (!files->after_host.p)
        return true;
    char lower[FC_HOST_MAX];
    fc_slice host = exchange_host(ex->req, lower);
    host.n -= host.n && host.p[host.n - 1] == '.';
    fc_text_slice(out, host);
    fc_text_slice(out, files->after_host);
    return host.n && !out->overflow;
}

bool static_serve(fc_exchange *ex)
{
    const fc_static_files *files = ex->route->files;
    bool reads = ex->req->head.method_id == FC_METHOD_GET || ex->req->head.method_id == FC_METHOD_HEAD;
    if (!files || (has_upstream(ex->route) && (!reads || ex->upgrade || !ex->upload.done)))
        return true;
    if ((!reads || !ex->upload.done) && may_fall_back(ex))
        return fall_back(ex);
    if (!reads)
        return exchange_send_error(ex, PROBLEM_METHOD, "static files allow only GET and HEAD", "Allow: GET, HEAD\r\n");
    char buffer[PATH_MAX];
    fc_text root = fc_text_at(buffer, sizeof buffer);
    bool has_root = put_root(&root, ex);
    if (!static_transfer_begin(ex, (fc_slice){buffer, fc_text_len(&root)},
                               ex->match.path.n + files->file.n + NAME_MAX + 2 + SUFFIX_LEN)) {
        static_fail(ex, -ENOMEM);
        return false;
    }
    fc_text_slice(&transfer_of(ex)->path, files->file);
    if (files->file.n)
        open_file(ex);
    else if (has_root && map_path(ex))
        try_next_name(ex);
    else
        on_missing(ex);
    return false;
}

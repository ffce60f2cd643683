/* Enumerates the variants of a request. */
#include "variants.h"
#include "fc/proxy/path.h"
#include "proxy/exchange/request.h"
#include "proxy/percent.h"

#define PATH_BYTES_MAX 16384
#define EXTRA_BYTES_MAX 8192 /* Total size of the paths after the first. It limits the time spent on decoding. */

/* A set of distinct strings, in order of insertion. */
typedef struct string_set {
    fc_slice items[VARIANTS_MAX];
    uint32_t len;
    fc_text text;
} string_set;

/* Add the text that was written since `start`, unless it is known. Returns false if the set is full. */
static bool add_written(string_set *set, char *start)
{
    fc_slice item = {start, (size_t)(set->text.p - start)};
    for (uint32_t i = 0; i < set->len; i++)
        if (fc_slice_equal(set->items[i], item)) {
            set->text.p = start;
            return !set->text.overflow;
        }
    if (set->len == VARIANTS_MAX)
        return false;
    set->items[set->len++] = item;
    return !set->text.overflow;
}

static bool add_methods(string_set *methods, const fc_http_req *req)
{
    methods->items[methods->len++] = fc_http_slice(req, req->head.method);
    for (const fc_http1_field *f = req->head.fields; f < req->head.fields + req->head.fields_len; f++) {
        if (!f->value.len || !fc_header_name_overrides_method(fc_http_slice(req, f->name)))
            continue;
        char *start = methods->text.p;
        fc_text_slice(&methods->text, fc_http_slice(req, f->value));
        for (char *p = start; p < methods->text.p; p++)
            if (((*p = fc_ascii_upper(*p)) < 'A' || *p > 'Z') && *p != '-')
                return false;
        if (!add_written(methods, start))
            return false;
    }
    return true;
}

typedef enum step { STRIP_PARAMETERS, DECODE, DECODE_TWICE, REPLACE_BACKSLASHES, TRIM } step;

/* Write a byte in the form that a path may contain, and merge repeated slashes. */
static void put_byte(fc_text *out, const char *start, char c)
{
    if (!c || !(percent_is_unreserved((unsigned char)c) || strchr("/!$&'()*+,;=:@[]|", c)))
        percent_put_escape(out, (unsigned char)c);
    else if (c != '/' || out->p == start || out->p[-1] != '/')
        fc_text_put(out, &c, 1);
}

/* Return the length of `path` without its final escaped spaces and control characters. */
static size_t trimmed_length(fc_slice path)
{
    for (int c; path.n >= 3 && (c = percent_escape_at(path, path.n - 3)) > 0 && c <= ' ';)
        path.n -= 3;
    return path.n;
}

/* Write `path` as an upstream that takes this step would read it. */
static void put_variant(fc_text *out, fc_slice path, step how)
{
    const char *start = out->p;
    bool decodes = how == DECODE || (how == DECODE_TWICE && memmem(path.p, path.n, "%25", 3));
    bool in_parameters = false;
    path.n = how == TRIM ? trimmed_length(path) : path.n;
    for (size_t at = 0, from; (from = at) < path.n;) {
        in_parameters = how == STRIP_PARAMETERS && path.p[at] != '/' && (in_parameters || path.p[at] == ';');
        char c = percent_decode_next(path, &at);
        if (how == DECODE_TWICE && c == '%' && at + 1 < path.n && fc_hex_value(path.p[at]) >= 0 &&
            fc_hex_value(path.p[at + 1]) >= 0) {
            c = (char)(fc_hex_value(path.p[at]) << 4 | fc_hex_value(path.p[at + 1]));
            at += 2;
        }
        if (in_parameters)
            continue;
        if (how == REPLACE_BACKSLASHES && c == '\\')
            put_byte(out, start, '/');
        else if (decodes || at - from == 1)
            put_byte(out, start, c);
        else
            fc_text_put(out, path.p + from, at - from);
    }
}

static bool add_paths(string_set *paths, fc_slice path)
{
    static const step steps[] = {STRIP_PARAMETERS, DECODE, DECODE_TWICE, REPLACE_BACKSLASHES, STRIP_PARAMETERS, TRIM};
    size_t n;
    fc_path_result result = fc_path_normalise(path.p, path.n, FC_PATH_MERGE_SLASHES, paths->text.p, PATH_BYTES_MAX, &n);
    if (result < 0)
        return false;
    if (result == FC_PATH_CHANGED)
        paths->text.p += n;
    paths->items[paths->len++] = result == FC_PATH_SAME ? path : (fc_slice){paths->text.start, n};
    if (!memchr(path.p, '%', path.n) && !memchr(path.p, ';', path.n))
        return true;
    for (size_t i = 0; i < FC_ARRAY_LEN(steps); i++)
        for (uint32_t k = 0, known = paths->len; k < known; k++) {
            char *start = paths->text.p;
            put_variant(&paths->text, paths->items[k], steps[i]);
            if (!add_written(paths, start) || (paths->len - 1) * path.n > EXTRA_BYTES_MAX)
                return false;
        }
    return true;
}

bool auth_put_variants(fc_text *out, const fc_exchange *ex)
{
    char method_text[256], path_text[2 * PATH_BYTES_MAX + EXTRA_BYTES_MAX];
    string_set methods = {.text = fc_text_at(method_text, sizeof method_text)};
    string_set paths = {.text = fc_text_at(path_text, sizeof path_text)};
    if (!add_methods(&methods, ex->req) || !add_paths(&paths, ex->match.path) || methods.len * paths.len > VARIANTS_MAX)
        return false;
    for (uint32_t i = 0; i < methods.len; i++)
        for (uint32_t k = 0; k < paths.len; k++)
            put_named_header(out, methods.items[i], paths.items[k]);
    return !out->overflow;
}

/* SORT and SORT_RO: sort a list, set or sorted set by its elements or by external keys. */
#include <stdlib.h>

#include "commands.h"
#include "fc/base/slice.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/list.h"
#include "kv/keyspace/zset.h"
#include "rows.h"

#define ITEM_BYTES 16u /* Assumed overhead of an item in the stored list. */

typedef struct item {
    fc_slice text;
    fc_slice weight; /* Sort key; p is NULL if the BY lookup found nothing. */
    double number;
    size_t at; /* Original index. It breaks ties, so that all replicas store the same result. */
} item;

typedef struct request {
    fc_slice *patterns; /* The GET patterns. */
    fc_slice by, store; /* The BY pattern and STORE key; p is NULL if the option is absent. */
    uint32_t gets;
    int64_t offset, count;
    bool alpha, descending, no_sort;
} request;

static bool has_star(fc_slice pattern) { return memchr(pattern.p, '*', pattern.n) != NULL; }

/* Parses the options. The caller must free r->patterns, also after an error. */
static bool read_request(const fc_slice *args, uint32_t argc, bool stores, request *r, fc_resp_out *out)
{
    uint32_t patterns_max = argc / 2; /* Each GET takes two arguments. */
    /* A negative count means that there is no LIMIT. */
    *r = (request){.patterns = ks_malloc(patterns_max * sizeof *args), .count = -1};
    for (uint32_t i = 2; i < argc; i++) {
        uint32_t left = argc - i - 1;
        if (fc_arg_is(args[i], "asc")) {
            r->descending = false;
        } else if (fc_arg_is(args[i], "desc")) {
            r->descending = true;
        } else if (fc_arg_is(args[i], "alpha")) {
            r->alpha = true;
        } else if (fc_arg_is(args[i], "limit") && left >= 2) {
            if (!ks_read_integer_or_reply(args[i + 1], &r->offset, out) ||
                !ks_read_integer_or_reply(args[i + 2], &r->count, out))
                return false;
            i += 2;
        } else if (fc_arg_is(args[i], "store") && stores && left >= 1) {
            i++;
            r->store = args[i];
        } else if (fc_arg_is(args[i], "by") && left >= 1) {
            i++;
            r->by = args[i];
            r->no_sort = !has_star(r->by); /* Without a "*", all items have the same weight. */
        } else if (fc_arg_is(args[i], "get") && left >= 1) {
            i++;
            r->patterns[r->gets++] = args[i];
        } else {
            return ks_reply_syntax(out);
        }
    }
    return true;
}

/* --- values of other keys ----------------------------------------------------------------------------------------- */

/* Resolves a BY or GET pattern for the item `text`, which replaces the '*'. Returns the value of the resulting string
 * key ("weight_*") or hash field ("user:*->age"), or a NULL slice if it is missing. The result is valid until the next
 * write. */
static fc_slice look_up(fc_keyspace *k, fc_slice pattern, fc_slice text, const fc_call *call, bool counts_as_access)
{
    /* The pattern "#" stands for the item itself. */
    if (pattern.n == 1 && pattern.p[0] == '#')
        return text;
    const char *star = memchr(pattern.p, '*', pattern.n);
    const char *end = pattern.p + pattern.n;
    fc_slice field = {NULL, 0};
    fc_slice value = {NULL, 0};
    if (star == NULL)
        return value;
    const char *arrow = memmem(star + 1, (size_t)(end - star - 1), "->", 2);
    if (arrow != NULL && arrow + 2 < end) { /* Without a field after it, "->" is part of the key. */
        field = (fc_slice){arrow + 2, (size_t)(end - arrow - 2)};
        end = arrow;
    }
    size_t prefix_n = (size_t)(star - pattern.p);
    size_t suffix_n = (size_t)(end - star - 1);
    char *name = ks_malloc(prefix_n + text.n + suffix_n + 1);
    memcpy(name, pattern.p, prefix_n);
    memcpy(name + prefix_n, text.p, text.n);
    memcpy(name + prefix_n + text.n, star + 1, suffix_n);
    fc_slice key = {name, prefix_n + text.n + suffix_n};
    entry *e = counts_as_access ? ks_find_source(k, key, call) : ks_find_at(k, key, call->now_ms);
    free(name);
    if (e != NULL && field.p == NULL && e->type == KV_STRING)
        return string_of(e);
    bool is_hash_field = e != NULL && field.p != NULL && e->type == KV_HASH;
    if (!is_hash_field)
        return (fc_slice){NULL, 0};
    ks_expand(k, e);
    if (!dict_find(e->value, field, &value))
        return (fc_slice){NULL, 0};
    return value.p != NULL ? value : (fc_slice){"", 0}; /* An empty value must not look like a missing one. */
}

/* --- order -------------------------------------------------------------------------------------------------------- */

static int in_order(const item *a, const item *b) { return (a->at > b->at) - (a->at < b->at); }

/* Compares items by their numeric weight, then by their text, and finally by their original order. */
static int by_number(const void *x, const void *y)
{
    const item *a = x;
    const item *b = y;
    if (a->number != b->number)
        return a->number > b->number ? 1 : -1;
    int order = fc_slice_compare(a->text, b->text);
    return order ? order : in_order(a, b);
}

/* Compares sort keys bytewise, for ALPHA. Items whose BY key is missing sort first. */
static int by_weight(const void *x, const void *y)
{
    const item *a = x;
    const item *b = y;
    bool a_has_weight = a->weight.p != NULL;
    bool b_has_weight = b->weight.p != NULL;
    if (a_has_weight != b_has_weight)
        return a_has_weight ? 1 : -1;
    int order = a_has_weight ? fc_slice_compare(a->weight, b->weight) : 0;
    return order ? order : in_order(a, b);
}

static void reverse_items(item *items, size_t n)
{
    for (size_t i = 0; i < n / 2; i++) {
        item other = items[i];
        items[i] = items[n - 1 - i];
        items[n - 1 - i] = other;
    }
}

/* Looks up the weights and sorts the items. Returns false if a numeric sort finds a non-numeric weight. */
static bool sort_by_weights(fc_keyspace *k, const request *r, item *items, size_t n, const fc_call *call)
{
    for (size_t i = 0; i < n; i++) {
        bool has_by_pattern = r->by.p != NULL;
        items[i].weight =
            has_by_pattern ? look_up(k, r->by, items[i].text, call, /*counts_as_access=*/true) : items[i].text;
        /* In a numeric sort, a missing or empty weight counts as 0. */
        if (!r->alpha && items[i].weight.n > 0 && !ks_read_double(items[i].weight, &items[i].number))
            return false;
    }
    if (n > 0)
        qsort(items, n, sizeof *items, r->alpha ? by_weight : by_number);
    if (r->descending)
        reverse_items(items, n);
    return true;
}

/* --- items -------------------------------------------------------------------------------------------------------- */

/* Returns the elements of a list, set or sorted set, in an array that the caller frees. */
static item *items_of(const entry *e, size_t *count)
{
    size_t n = 0;
    *count = ks_collection_count(e->type, e->value);
    /* A set of integers does not store its members as text, so their digits are copied to the end of the array. */
    bool needs_copies = e->type == KV_SET && dict_is_intset(e->value);
    size_t bytes_per_item = sizeof(item) + (needs_copies ? FC_RESP_INTEGER_MAX : 0);
    item *items = ks_malloc((*count + 1) * bytes_per_item);
    char *texts = (char *)(items + *count);
    dict_item member;
    zset_item scored;
    if (e->type == KV_LIST) {
        for (list_pos at = list_seek(e->value, 0); n < *count; at = list_after(e->value, at))
            items[n++].text = list_get(e->value, at);
    } else if (e->type == KV_SET) {
        for (dict_iter iter = {0}; dict_next(e->value, &iter, &member); n++) {
            items[n].text = member.name;
            if (needs_copies) {
                char *copy = texts + n * FC_RESP_INTEGER_MAX;
                memcpy(copy, member.name.p, member.name.n);
                items[n].text.p = copy;
            }
        }
    } else {
        for (zset_iter iter = zset_from(e->value, 0, /*reverse=*/false); zset_next(&iter, &scored);)
            items[n++].text = scored.name;
    }
    /* Clear the other fields, and record the original order, which breaks ties in the sort. */
    for (size_t i = 0; i < n; i++)
        items[i] = (item){.text = items[i].text, .at = i};
    return items;
}

static void add_size(void *bytes, fc_slice text) { *(uint64_t *)bytes += ITEM_BYTES + text.n; }

/* Emits the item itself, or the result of each GET pattern. A missing value is emitted as a NULL slice. */
static void emit_item(fc_keyspace *k, const request *r, const item *element, const fc_call *call,
                      void (*emit)(void *, fc_slice), void *ctx)
{
    if (r->gets == 0)
        emit(ctx, element->text);
    bool counts_as_access = emit != add_size; /* The pass that only measures the result is not an access to the keys. */
    for (uint32_t i = 0; i < r->gets; i++)
        emit(ctx, look_up(k, r->patterns[i], element->text, call, counts_as_access));
}

static void emit_to_client(void *out, fc_slice text)
{
    if (text.p != NULL)
        ks_reply_text(out, text);
    else
        fc_resp_put_null(out);
}

static void emit_to_list(void *l, fc_slice text)
{
    list_push(l, /*back=*/true, text.p != NULL ? text : (fc_slice){"", 0});
}

/* Stores the result of SORT as a list. GET patterns can make it far larger than the input, so a first pass measures it
 * against the memory limit. */
static void store_items(fc_keyspace *k, const request *r, const item *items, size_t count, const fc_call *call,
                        fc_resp_out *out)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count && !ks_exceeds_limit(k, bytes, call->memory.hard); i++)
        emit_item(k, r, &items[i], call, add_size, &bytes);
    /* Reserve at least one byte, because ks_reserve_memory skips its check for 0, and empty items take memory too. */
    if (count > 0 && !ks_reserve_memory(k, bytes ? bytes : 1, call, out))
        return;
    list *l = list_new();
    for (size_t i = 0; i < count; i++)
        emit_item(k, r, &items[i], call, emit_to_list, l);
    fc_resp_put_integer(out, (int64_t)ks_store_collection(k, r->store, KV_LIST, l, "sortstore", call));
}

/* Sorts the collection at `key` as the request says, and stores the result or replies with it. */
static int sort_key(fc_keyspace *k, fc_slice key, request r, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find_source(k, key, call);
    if (e != NULL && e->type != KV_LIST && e->type != KV_SET && e->type != KV_ZSET)
        return ks_reply_wrong_type(out);
    /* As in Redis, SORT with STORE sorts a set alphabetically even if BY disables sorting, so that the stored list is
     * deterministic. */
    if (r.no_sort && r.store.p != NULL && e != NULL && e->type == KV_SET) {
        r.no_sort = false;
        r.alpha = true;
        r.by.p = NULL;
    }
    size_t n = 0;
    item *items = e != NULL ? items_of(e, &n) : NULL;
    if (r.no_sort && r.descending)
        reverse_items(items, n);
    if (!r.no_sort && !sort_by_weights(k, &r, items, n, call)) {
        ks_reply_error(out, "ERR One or more scores can't be converted into double");
        free(items);
        return 0;
    }
    /* Apply LIMIT. A negative count selects all remaining items. */
    size_t from = r.offset < 0 ? 0 : (size_t)r.offset;
    if (from > n)
        from = n;
    size_t count = n - from;
    if (r.count >= 0 && (uint64_t)r.count < count)
        count = (size_t)r.count;
    if (r.store.p != NULL) {
        store_items(k, &r, items + from, count, call, out);
    } else {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, count * (r.gets > 0 ? r.gets : 1));
        for (size_t i = 0; i < count && !out->failed; i++)
            emit_item(k, &r, &items[from + i], call, emit_to_client, out);
    }
    free(items);
    return 0;
}

static int sort_items(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                      bool stores)
{
    request r;
    if (read_request(args, argc, stores, &r, out))
        sort_key(k, args[1], r, call, out);
    free(r.patterns);
    return 0;
}

static KS_VARIANT(sort, sort_items, true);
static KS_VARIANT(sort_ro, sort_items, false);

const fc_command ks_sort_commands[] = {
    KS_COMMAND("sort", -2, sort, "1.0.0",
               "key [BY pattern] [LIMIT (offset count)] [GET pattern]... [ASC|DESC] [ALPHA] [STORE destination]",
               "Sort a list, set or sorted set, optionally storing the result", GROWS | AMPLIFIES, .group = "generic",
               .categories = CAT_SET | CAT_SORTEDSET | CAT_LIST | CAT_DANGEROUS,
               .keys = {KEY(1, READS), UNKNOWN_KEYS(READS), UNKNOWN_KEYS(OVERWRITES)}, .find_keys = ks_find_sort_keys),
    KS_COMMAND("sort_ro", -2, sort_ro, "7.0.0",
               "key [BY pattern] [LIMIT (offset count)] [GET pattern]... [ASC|DESC] [ALPHA]",
               "Read-only version of SORT", READONLY, .group = "generic",
               .categories = CAT_SET | CAT_SORTEDSET | CAT_LIST | CAT_DANGEROUS,
               .keys = {KEY(1, READS), UNKNOWN_KEYS(READS)}, .find_keys = ks_find_sort_keys),
    {0},
};

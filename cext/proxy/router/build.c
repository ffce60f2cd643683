/* Compiles routing rules into a route table.
 *
 * Each (rule, host) pair becomes an entry. The entries are sorted by precedence, and an entry's position is its rank,
 * so rank 0 wins over all others. Each host pattern has a trie of path segments that holds its entries. They are
 * inserted from the lowest precedence to the highest, each at the front of its node's list, which keeps the lists
 * sorted. A regex rule is placed by the fixed segments that it starts with: "/a/b/c[0-9]+" is stored at the node for
 * /a/b. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "build.h"

typedef enum host_class { HOST_EXACT = 0, HOST_WILDCARD, HOST_ANY } host_class;

typedef struct draft_entry {
    const rule *rule;
    uint32_t added; /* The rule's insertion order. */
    uint32_t root;  /* ID of the root node of this host pattern's path trie. */
    host_class host;
    fc_slice host_name; /* The host, without the leading "*." of a wildcard. */
} draft_entry;

/* Build-time data of a node in the trie of URL path segments, used to compute the worst-case lookup cost. */
typedef struct draft_node {
    uint32_t parent;
    uint32_t entries; /* Number of routes stored at this trie node, excluding regex routes. */
    uint64_t regexes; /* The most regexes that one route lookup may have to run at this trie node. */
    bool param;
    /* The largest `worst` (worst-case lookup cost) among the children that match a fixed path segment. */
    uint64_t literal_worst;
    uint64_t worst;
} draft_node;

typedef struct build {
    fc_router *r;
    fc_arena *arena;
    draft_entry *drafts;
    uint32_t drafts_len;
    uint32_t segments_max;
    draft_node *nodes;
    /* Temporary hash table from (parent node, path segment) to child node. shrink_children builds the smaller, final
     * one. */
    child_slot *children;
    uint32_t children_mask;
    /* For each regex route, the path trie node that it is attached to. The index is the match precedence (0 wins). */
    uint32_t *regex_nodes;
    uint32_t regexes_len;
    /* Set while building the secondary table, which ignores case and trailing slashes and holds only rules with access
     * checks. */
    bool lenient;
} build;

/* --- order -------------------------------------------------------------------------------------------------------- */

static int descending(uint64_t a, uint64_t b) { return (a < b) - (a > b); }

static int compare_paths(const rule *x, const rule *y)
{
    if (x->kind != y->kind)
        return x->kind < y->kind ? -1 : 1;
    switch (x->kind) {
    case FC_ROUTER_TEMPLATE:
        return fc_slice_compare(x->shape, y->shape);
    case FC_ROUTER_REGEX:
        return descending(x->regex->literal.n, y->regex->literal.n);
    case FC_ROUTER_PREFIX:
        return descending(x->path.n + x->below, y->path.n + y->below);
    default:
        return 0;
    }
}

static bool is_for_head_not_get(const rule *u)
{
    return (u->methods >> FC_METHOD_HEAD & 1) && !(u->methods >> FC_METHOD_GET & 1);
}

static int compare_precedence(const void *a, const void *b)
{
    const draft_entry *x = a, *y = b;
    if (x->rule->priority != y->rule->priority)
        return x->rule->priority > y->rule->priority ? -1 : 1;
    if (x->host != y->host)
        return x->host < y->host ? -1 : 1;
    int order = x->host == HOST_WILDCARD ? descending(x->host_name.n, y->host_name.n) : 0;
    if (order == 0)
        order = compare_paths(x->rule, y->rule);
    if (order == 0)
        order = descending(x->rule->conditions, y->rule->conditions);
    if (order == 0)
        order = descending(is_for_head_not_get(x->rule), is_for_head_not_get(y->rule));
    if (order == 0)
        order = descending(y->added, x->added);
    return order != 0 ? order : fc_slice_compare(x->host_name, y->host_name);
}

static int compare_rules(const rule *x, const rule *y)
{
    if (x->priority != y->priority)
        return x->priority < y->priority ? -1 : 1;
    if (x->kind != y->kind)
        return x->kind < y->kind ? -1 : 1;
    if (x->below != y->below)
        return x->below ? 1 : -1;
    int order = x->kind == FC_ROUTER_REGEX ? fc_slice_compare(x->regex->pattern, y->regex->pattern)
                                           : fc_slice_compare(x->path, y->path);
    if (order != 0)
        return order;
    if (x->methods != y->methods)
        return x->methods < y->methods ? -1 : 1;
    if (x->other_methods_len != y->other_methods_len)
        return x->other_methods_len < y->other_methods_len ? -1 : 1;
    for (uint32_t i = 0; i < x->other_methods_len && order == 0; i++)
        order = fc_slice_compare(x->other_methods[i], y->other_methods[i]);
    if (order == 0 && x->conds_len != y->conds_len)
        return x->conds_len < y->conds_len ? -1 : 1;
    for (uint32_t i = 0; i < x->conds_len && order == 0; i++)
        order = fc_router_compare_conds(&x->conds[i], &y->conds[i]);
    return order;
}

static int compare_identity(const void *a, const void *b)
{
    const draft_entry *x = a, *y = b;
    if (x->root != y->root)
        return x->root < y->root ? -1 : 1;
    int order = compare_rules(x->rule, y->rule);
    return order != 0 ? order : descending(y->added, x->added);
}

/* Return true and set *error if a host has two identical rules, which makes the second unreachable. */
static bool has_duplicates(build *w, fc_router_error *error)
{
    qsort(w->drafts, w->drafts_len, sizeof *w->drafts, compare_identity);
    for (uint32_t i = 1; i < w->drafts_len; i++) {
        const draft_entry *x = &w->drafts[i - 1], *y = &w->drafts[i];
        if (x->root != y->root || compare_rules(x->rule, y->rule) != 0)
            continue;
        *error = (fc_router_error){.pair = true, .first = x->rule->index, .second = y->rule->index};
        int len = x->host_name.n < 100 ? (int)x->host_name.n : 100;
        snprintf(error->text, sizeof error->text, "have the same rules for %s%.*s, so the second is unreachable.",
                 x->host == HOST_ANY        ? "any host"
                 : x->host == HOST_WILDCARD ? "the host *."
                                            : "the host ",
                 len, x->host_name.p);
        return true;
    }
    return false;
}

/* --- hosts -------------------------------------------------------------------------------------------------------- */

static uint32_t power_of_two(uint64_t at_least)
{
    uint32_t size = 1;
    while (size < at_least)
        size *= 2;
    return size;
}

/* Fill w->drafts with one item per (rule, host) pair, and build the host hash table. Each distinct host pattern gets a
 * node ID for the root of its path trie. Returns false if out of memory. */
static bool expand(build *w, const fc_router_builder *b)
{
    fc_router *r = w->r;
    uint32_t size = power_of_two(2ull * b->hosts_len + 2);
    r->hosts = fc_arena_array(w->arena, size, sizeof *r->hosts);
    if (r->hosts == NULL)
        return false;
    r->hosts_mask = size - 1;
    for (uint32_t i = 0; i < b->rules_len; i++) {
        const rule *u = b->rules[i];
        if (u->hosts_len == 0) {
            if (r->any_root == 0)
                r->any_root = ++r->stats.nodes;
            w->drafts[w->drafts_len++] = (draft_entry){u, i, r->any_root, HOST_ANY, {"", 0}};
        }
        for (uint32_t j = 0; j < u->hosts_len; j++) {
            fc_slice name = u->hosts[j];
            bool wildcard = name.p[0] == '*';
            if (wildcard)
                name = (fc_slice){name.p + 2, name.n - 2};
            host_slot *slot = fc_router_host_slot(r->hosts, r->hosts_mask, &r->key, name, wildcard);
            if (slot->name.p == NULL) {
                *slot = (host_slot){name, ++r->stats.nodes, wildcard};
                r->stats.hosts++;
                r->wildcards = r->wildcards || wildcard;
            }
            host_class class = wildcard ? HOST_WILDCARD : HOST_EXACT;
            w->drafts[w->drafts_len++] = (draft_entry){u, i, slot->root, class, name};
        }
    }
    r->stats.rules = b->rules_len;
    r->stats.entries = w->drafts_len;
    return true;
}

/* --- tries -------------------------------------------------------------------------------------------------------- */

/* Allocate a cache-line-aligned array of 64-byte items. */
static void *alloc_aligned_array(fc_arena *arena, uint64_t n, size_t size)
{
    char *p = fc_arena_array(arena, n + 1, size);
    return p != NULL ? p + (-(uintptr_t)p & 63) : NULL;
}

static uint32_t new_node(build *w, uint32_t parent, bool param, fc_slice text)
{
    uint32_t id = ++w->r->stats.nodes;
    w->r->nodes[id] = (node){.ends = NONE, .opens = NONE, .best = NONE, .text = text.p, .text_len = (uint32_t)text.n};
    w->nodes[id] = (draft_node){.parent = parent, .param = param};
    return id;
}

static uint32_t literal_child(build *w, uint32_t parent, fc_slice text)
{
    uint32_t hash = fc_router_child_hash(fc_hash(&w->r->key, text.p, text.n), parent);
    child_slot *slot = fc_router_child_slot(w->children, w->children_mask, hash, parent, text);
    if (slot->child == 0) {
        uint32_t child = new_node(w, parent, false, text);
        *slot = (child_slot){.hash = hash, .parent = parent, .child = child, .len = (uint32_t)text.n};
        if (text.n <= CHILD_INLINE)
            memcpy(slot->text.inside, text.p, text.n);
        else
            slot->text.outside = text.p;
        uint32_t *only = &w->r->nodes[parent].only;
        *only = *only == 0 ? child : NONE;
    }
    return slot->child;
}

static uint32_t param_child(build *w, uint32_t parent)
{
    if (w->r->nodes[parent].param == 0)
        w->r->nodes[parent].param = new_node(w, parent, true, (fc_slice){NULL, 0});
    return w->r->nodes[parent].param;
}

/* Find or create the trie node for `path` below node `at`. Each node on the way records `rank` as its subtree's
 * highest-precedence route, so routes must be inserted from the lowest precedence to the highest. */
static uint32_t descend(build *w, uint32_t rank, uint32_t at, fc_slice path, bool is_template)
{
    fc_router *r = w->r;
    const char *p = path.p, *end = p + path.n;
    r->nodes[at].best = rank;
    for (uint32_t depth = 1; p < end; depth++) {
        const char *stop = memchr(p + 1, '/', (size_t)(end - p - 1));
        fc_slice seg = {p + 1, (size_t)((stop != NULL ? stop : end) - p - 1)};
        p += 1 + seg.n;
        bool braced = is_template && seg.n > 0 && seg.p[0] == '{';
        if (braced && seg.n == 3) /* A catch-all, {*}, is stored at its parent node. */
            break;
        at = braced ? param_child(w, at) : literal_child(w, at, seg);
        r->nodes[at].best = rank;
        if (depth > r->depth)
            r->depth = depth;
    }
    return at;
}

/* Return a regex's fixed prefix `literal` up to its last slash: "/a/b" for "/a/b/c". The rest is dropped, because it
 * may be only the start of a path segment. */
static fc_slice whole_segments(const build *w, fc_slice literal)
{
    fc_slice whole = {literal.p, 0};
    uint32_t segments = 0;
    for (size_t i = 0; i < literal.n && literal.p[0] == '/' && segments <= w->segments_max; i++)
        if (literal.p[i] == '/') {
            whole.n = i;
            segments++;
        }
    return whole;
}

static void push(fc_router *r, uint32_t *list, uint32_t rank)
{
    r->entries[rank].next = *list;
    *list = rank;
}

static void insert_entry(build *w, uint32_t rank)
{
    fc_router *r = w->r;
    const draft_entry *d = &w->drafts[rank];
    const rule *u = d->rule;
    if (w->lenient && u->access_guards_len == 0)
        return;
    if (u->kind == FC_ROUTER_REGEX) {
        w->regex_nodes[rank] = descend(w, rank, d->root, whole_segments(w, u->regex->literal), false);
        w->regexes_len++;
        return;
    }
    uint32_t at = descend(w, rank, d->root, u->path, u->kind == FC_ROUTER_TEMPLATE);
    push(r, u->kind == FC_ROUTER_PREFIX || u->below ? &r->nodes[at].opens : &r->nodes[at].ends, rank);
    w->nodes[at].entries++;
}

static uint64_t count_segments(const build *w)
{
    uint64_t n = 0;
    for (uint32_t i = 0; i < w->drafts_len; i++) {
        const rule *u = w->drafts[i].rule;
        fc_slice path = u->kind == FC_ROUTER_REGEX ? whole_segments(w, u->regex->literal) : u->path;
        n += count_char(path, '/');
    }
    return n;
}

/* Build the final child hash table. A node's sole literal child is omitted, because node.only links to it. */
static bool shrink_children(build *w)
{
    fc_router *r = w->r;
    uint64_t kept = 0;
    for (uint32_t id = 1; id <= r->stats.nodes; id++)
        kept += r->nodes[w->nodes[id].parent].only == NONE && !w->nodes[id].param;
    uint32_t size = power_of_two(2 * kept + 2);
    r->children = alloc_aligned_array(w->arena, size / 2, 2 * sizeof *r->children);
    if (r->children == NULL)
        return false;
    r->children_mask = size - 1;
    for (uint64_t i = 0; i <= w->children_mask; i++) {
        const child_slot *from = &w->children[i];
        if (from->child == 0 || r->nodes[from->parent].only != NONE)
            continue;
        fc_slice text = {r->nodes[from->child].text, from->len};
        *fc_router_child_slot(r->children, r->children_mask, from->hash, from->parent, text) = *from;
    }
    return true;
}

static bool insert_entries(build *w)
{
    fc_router *r = w->r;
    uint64_t segments = count_segments(w), nodes = segments + r->stats.nodes + 1;
    uint32_t size = power_of_two(2 * segments + 2);
    r->nodes = fc_arena_array(w->arena, nodes, sizeof *r->nodes);
    w->nodes = calloc(nodes, sizeof *w->nodes);
    w->children = calloc(size, sizeof *w->children);
    w->regex_nodes = calloc(w->drafts_len + 1, sizeof *w->regex_nodes);
    if (r->nodes == NULL || w->nodes == NULL || w->children == NULL || w->regex_nodes == NULL)
        return false;
    w->children_mask = size - 1;
    for (uint32_t id = 1; id <= r->stats.nodes; id++)
        r->nodes[id] = (node){.ends = NONE, .opens = NONE, .best = NONE};
    for (uint32_t rank = w->drafts_len; rank-- > 0;)
        insert_entry(w, rank);
    return shrink_children(w);
}

/* --- regexes ------------------------------------------------------------------------------------------------------ */

typedef struct draft_regex {
    fc_slice text;
    uint32_t node;
    uint32_t rank;
} draft_regex;

static int compare_regexes(const void *a, const void *b)
{
    const draft_regex *x = a, *y = b;
    if (x->node != y->node)
        return x->node < y->node ? -1 : 1;
    int order = fc_slice_compare(x->text, y->text);
    return order != 0 ? order : descending(y->rank, x->rank);
}

static uint32_t parent_literal(const fc_router *r, const node *n, uint32_t index)
{
    uint32_t at = index > n->literals ? index - 1 : NONE;
    while (at != NONE && !fc_slice_begins(r->literals[index].text, r->literals[at].text))
        at = r->literals[at].parent;
    return at;
}

/* Fill r->literals with the distinct fixed prefixes of the regex routes, and link each route to its prefix. `drafts`
 * must be sorted by trie node and then by prefix. chain[i] receives the number of regexes at that node that a path
 * starting with r->literals[i] must be tested against, including those with a shorter prefix. */
static void insert_literals(build *w, const draft_regex *drafts, uint64_t *chain)
{
    fc_router *r = w->r;
    for (uint32_t i = 0, run; i < w->regexes_len; i = run) {
        const draft_regex *d = &drafts[i];
        node *n = &r->nodes[d->node];
        if (n->literals_len++ == 0)
            n->literals = r->stats.literals;
        uint32_t index = r->stats.literals++;
        r->literals[index] = (literal){.text = d->text, .entries = NONE};
        uint32_t parent = r->literals[index].parent = parent_literal(r, n, index);
        for (run = i; run < w->regexes_len && drafts[run].node == d->node; run++)
            if (fc_slice_compare(drafts[run].text, d->text) != 0)
                break;
        for (uint32_t j = run; j-- > i;)
            push(r, &r->literals[index].entries, drafts[j].rank);
        chain[index] = run - i + (parent != NONE ? chain[parent] : 0);
        if (chain[index] > w->nodes[d->node].regexes)
            w->nodes[d->node].regexes = chain[index];
    }
}

static bool insert_regexes(build *w)
{
    fc_router *r = w->r;
    draft_regex *drafts = calloc(w->regexes_len + 1, sizeof *drafts);
    uint64_t *chain = calloc(w->regexes_len + 1, sizeof *chain);
    r->literals = fc_arena_array(w->arena, w->regexes_len, sizeof *r->literals);
    bool ok = drafts != NULL && chain != NULL && r->literals != NULL;
    if (ok) {
        for (uint32_t rank = 0, i = 0; i < w->regexes_len; rank++)
            if (w->regex_nodes[rank] != 0)
                drafts[i++] = (draft_regex){w->drafts[rank].rule->regex->literal, w->regex_nodes[rank], rank};
        qsort(drafts, w->regexes_len, sizeof *drafts, compare_regexes);
        insert_literals(w, drafts, chain);
    }
    free(drafts);
    free(chain);
    return ok;
}

/* --- worst case --------------------------------------------------------------------------------------------------- */

/* Set each trie node's `worst` to the most nodes and routes that one lookup can visit in its subtree. From each node, a
 * lookup may descend into one fixed-segment child and also into the {parameter} child. Children have higher IDs than
 * their parents, so iterating backwards handles them first. */
static void sum_tries(build *w)
{
    for (uint32_t id = w->r->stats.nodes; id > 0; id--) {
        draft_node *n = &w->nodes[id], *parent = &w->nodes[n->parent];
        n->worst += 1 + n->entries + n->regexes + n->literal_worst;
        if (n->param)
            parent->worst += n->worst;
        else if (n->worst > parent->literal_worst)
            parent->literal_worst = n->worst;
    }
}

/* Return the most nodes and entries that one route lookup for `host` can visit, including those of matching wildcard
 * hosts. */
static uint64_t worst_of_host(const build *w, const host_slot *host)
{
    const fc_router *r = w->r;
    uint64_t worst = w->nodes[host->root].worst;
    for (size_t i = 0; i < host->name.n; i++) {
        if (host->name.p[i] != '.')
            continue;
        fc_slice suffix = {host->name.p + i + 1, host->name.n - i - 1};
        const host_slot *slot = fc_router_host_slot(r->hosts, r->hosts_mask, &r->key, suffix, true);
        if (slot->name.p != NULL)
            worst += w->nodes[slot->root].worst;
    }
    return worst;
}

static bool is_bounded(build *w, uint32_t visits_max, fc_router_error *error)
{
    fc_router *r = w->r;
    uint64_t worst = 0;
    sum_tries(w);
    for (uint32_t i = 0; i <= r->hosts_mask; i++)
        if (r->hosts[i].name.p != NULL && worst_of_host(w, &r->hosts[i]) > worst)
            worst = worst_of_host(w, &r->hosts[i]);
    if (r->any_root != 0)
        worst += w->nodes[r->any_root].worst;
    r->stats.visits_worst = worst < UINT32_MAX ? (uint32_t)worst : UINT32_MAX;
    if (worst <= visits_max)
        return true;
    *error = (fc_router_error){.pair = false};
    snprintf(error->text, sizeof error->text,
             "routing one request could visit %llu nodes and rules, but the limit is %u: too many rules share a path "
             "or a regular expression prefix.",
             (unsigned long long)worst, visits_max);
    return false;
}

/* --- table construction ------------------------------------------------------------------------------------------- */

static bool make_entries(build *w)
{
    fc_router *r = w->r;
    r->entries = alloc_aligned_array(w->arena, w->drafts_len, sizeof *r->entries);
    r->rules = fc_arena_array(w->arena, w->drafts_len, sizeof(rule *));
    if (r->entries == NULL || r->rules == NULL)
        return false;
    for (uint32_t rank = 0; rank < w->drafts_len; rank++) {
        const rule *u = w->drafts[rank].rule;
        if (w->lenient && u->access_guards_len > 0 && (u = fc_router_lenient_rule(w->arena, u)) == NULL)
            return false;
        r->rules[rank] = w->drafts[rank].rule = u;
        r->entries[rank] = (entry){
            .next = NONE,
            .index = u->index,
            .methods = u->methods,
            .other_methods = u->other_methods,
            .other_methods_len = (uint16_t)u->other_methods_len,
            .conds = u->conds,
            .conds_len = u->conds_len,
            .guards = u->guards,
            .guards_len = u->guards_len,
            .params = u->params,
            .params_len = u->params_len,
            .below = u->below,
            .regex = u->regex,
        };
        r->has_guards |= u->guards_len > 0 || u->overwritten_len > 0;
        r->has_methods |= u->methods != 0 || u->other_methods_len > 0;
    }
    return true;
}

/* Build the lookup structures of the route table w.r from the (rule, host) pairs in w.drafts, which must be sorted by
 * precedence. Returns false if out of memory, or if a lookup could visit more than `visits_max` nodes and routes. */
static bool make_table(build w, uint32_t visits_max, fc_router_error *error)
{
    bool ok = make_entries(&w) && insert_entries(&w) && insert_regexes(&w) && is_bounded(&w, visits_max, error);
    free(w.nodes);
    free(w.children);
    free(w.regex_nodes);
    return ok;
}

/* Build the main route table. If any rule has access checks, also build a second table that ignores case and trailing
 * slashes. Both use the host table and trie roots that expand() created. */
static bool make_tables(build *w, uint32_t visits_max, fc_router_error *error)
{
    build lenient = *w;
    for (uint32_t i = 0; i < w->drafts_len; i++)
        lenient.lenient |= w->drafts[i].rule->access_guards_len > 0;
    if (lenient.lenient) {
        if ((lenient.r = fc_arena_alloc(w->arena, sizeof *lenient.r)) == NULL)
            return false;
        *lenient.r = *w->r;
        w->r->lenient = lenient.r;
    }
    qsort(w->drafts, w->drafts_len, sizeof *w->drafts, compare_precedence);
    return make_table(*w, visits_max, error) && (!lenient.lenient || make_table(lenient, visits_max, error));
}

fc_router *fc_router_build(fc_router_builder *b, fc_router_error *error)
{
    *error = (fc_router_error){.pair = false};
    snprintf(error->text, sizeof error->text, "the routes need more than %zu bytes of memory.", b->limits.bytes_max);
    build w = {.arena = &b->arena, .segments_max = b->limits.segments_max};
    w.drafts = calloc(b->entries_len + 1, sizeof *w.drafts);
    w.r = fc_arena_alloc(&b->arena, sizeof *w.r);
    bool ok = w.drafts != NULL && w.r != NULL;
    if (ok) {
        w.r->refs = 1;
        w.r->key = b->limits.key;
        w.r->path_max = b->limits.path_max;
        ok = expand(&w, b) && !has_duplicates(&w, error) && make_tables(&w, b->limits.visits_max, error);
    }
    free(w.drafts);
    if (!ok)
        return NULL;
    w.r->stats.bytes = b->arena.bytes;
    w.r->arena = b->arena;
    w.r->regexes = b->regexes;
    b->regexes = NULL;
    fc_arena_init(&b->arena, b->limits.bytes_max);
    b->rules_len = b->hosts_len = b->entries_len = 0;
    return w.r;
}

fc_router *fc_router_ref(fc_router *r)
{
    r->refs++;
    return r;
}

void fc_router_unref(fc_router *r)
{
    if (r == NULL || --r->refs > 0)
        return;
    free_regexes(r->regexes);
    fc_arena arena = r->arena; /* Copy the arena first, because `r` is allocated from it. */
    fc_arena_free(&arena);
}

fc_router_stats fc_router_get_stats(const fc_router *r) { return r->stats; }

/* Memory layout of a compiled route table. Private to this directory.
 *
 * With 10,000 routes, CPU cache misses dominate a lookup, so lookup data is packed separately from build data. A
 * child_slot or an entry takes one cache line to read, and the nodes of a route are adjacent. */
#pragma once

#include <string.h>

#include "fc/base/arena.h"
#include "fc/base/slice.h"
#include "fc/proxy/path_variant.h"
#include "fc/proxy/regex.h"
#include "fc/proxy/router.h"

#define NONE UINT32_MAX
/* Maximum length of a host name (RFC 1035 2.3.4). A longer one matches only rules that accept any host. */
#define HOST_MAX 255u

_Static_assert(FC_REGEX_GROUPS_MAX <= FC_ROUTER_PARAMS_MAX, "fc_router_match must be able to hold all regex groups");

/* The list of the regexes that a builder or a table must free, because they are not in its arena. */
typedef struct owned_regex {
    fc_regex *regex;
    struct owned_regex *next;
} owned_regex;

static inline void free_regexes(const owned_regex *list)
{
    for (; list != NULL; list = list->next)
        fc_regex_free(list->regex);
}

typedef struct cond {
    fc_cond_source source;
    fc_cond_test test;
    fc_slice name; /* Header names are in lower case. */
    fc_slice value;
    const fc_regex *regex;
} cond;

typedef struct param {
    fc_slice name;
    uint32_t segment;
} param;

/* The lookup data of one (rule, host) pair. Its array index is its rank; rank 0 has the highest precedence. */
typedef struct entry {
    /* Index of the next entry in the same trie node's list, which is sorted by precedence, or NONE. */
    _Alignas(64) uint32_t next;
    uint32_t index;
    uint32_t methods;
    uint16_t other_methods_len;
    /* Number of path parameters, such as {id}. If `below` is set, the last one captures the rest of the path. */
    uint8_t params_len;
    /* The route matches only paths with at least one more segment. Set for catch-all templates and prefixes that end
     * with '/'. */
    bool below;
    uint32_t conds_len;
    uint32_t guards_len;
    const uint32_t *guards;
    const fc_slice *other_methods;
    const cond *conds;
    const param *params;
    const fc_regex *regex; /* Set only for regex rules. */
} entry;

typedef struct node {
    uint32_t param; /* ID of the child node that matches a path parameter such as {id}, or 0 if there is none. */
    uint32_t ends;  /* Head of the list of route entries whose path ends at this trie node. */
    /* Head of the list of prefix and catch-all routes, which also match paths that continue below this node. */
    uint32_t opens;
    uint32_t best; /* Index of the highest-precedence route entry in this subtree of the path trie. */
    /* Node ID of the only child with a literal path segment. It is 0 if there is no such child, and NONE if there are
     * several, which are then found through the hash table. */
    uint32_t only;
    uint32_t text_len;
    uint32_t literals; /* Index of this node's first regex prefix in fc_router.literals. */
    uint32_t literals_len;
    const char *text; /* The path segment that leads to this node, unless it is a parameter. */
} node;

#define CHILD_INLINE 16u

/* A slot of the child hash table, which uses linear probing and is at most half full. `child` is 0 in a free slot. */
typedef struct child_slot {
    uint32_t hash;
    uint32_t parent;
    uint32_t child;
    uint32_t len;
    union {
        char inside[CHILD_INLINE]; /* Short segments are stored inline to avoid a second cache miss. */
        const char *outside;
    } text;
} child_slot;

_Static_assert(sizeof(entry) == 64 && sizeof(child_slot) == 32, "entry and child_slot must each fit in one cache line");

/* The fixed text with which one or more regex routes begin. Each trie node keeps these prefixes sorted. To find all
 * that match a path, binary-search for the last one that is <= the path, and then follow `parent`. This works because
 * any string that sorts between a prefix and the path also starts with that prefix. */
typedef struct literal {
    fc_slice text;
    /* Index of the longest shorter prefix of `text` at the same trie node, such as "/ab" for "/abc", or NONE. */
    uint32_t parent;
    uint32_t entries;
} literal;

typedef struct host_slot {
    fc_slice name; /* Host name, without the "*." of a wildcard. name.p is NULL in an unused hash table slot. */
    uint32_t root;
    bool wildcard;
} host_slot;

struct fc_router {
    uint32_t refs;
    uint32_t depth; /* Depth of the deepest path trie, in path segments. */
    fc_hash_key key;
    uint32_t path_max;
    uint32_t any_root; /* ID of the root node of the path trie for the rules without hosts, or 0. */
    bool wildcards;
    /* Whether any rule has protections such as authentication, and whether any restricts methods. */
    bool has_guards, has_methods;
    child_slot *children;
    uint32_t children_mask;
    host_slot *hosts;
    uint32_t hosts_mask;
    node *nodes; /* The nodes of all path tries, indexed by node ID, starting at 1. */
    entry *entries;
    const struct rule **rules; /* rules[i] is the rule from which entries[i] was built. */
    /* A second route table that ignores letter case and trailing slashes, to detect that /ADMIN could bypass the access
     * checks on /admin. It matches only rules with access checks, and is NULL if there are none. An entry has the same
     * index in both tables. */
    const fc_router *lenient;
    literal *literals;
    owned_regex *regexes;
    fc_router_stats stats;
    fc_arena arena;
};

/* Hash a (parent, segment) pair. The low bits are well distributed, because segment hashes are uniform and
 * multiplication by an odd constant is a bijection. */
static inline uint32_t fc_router_child_hash(uint64_t segment_hash, uint32_t parent)
{
    return (uint32_t)(segment_hash ^ parent * 0x9E3779B97F4A7C15ull);
}

/* Write `host` in lower case, without port and trailing dot, to `out` (HOST_MAX bytes). Returns the length, or 0 if it
 * is empty or too long. */
size_t fc_router_host_normalise(fc_slice host, char *out);
/* These functions search the hash table of hosts or of trie children. They return the matching slot or, if there is
 * none, the free slot in which to insert the item. */
host_slot *fc_router_host_slot(host_slot *slots, uint32_t mask, const fc_hash_key *key, fc_slice name, bool wildcard);
child_slot *fc_router_child_slot(child_slot *slots, uint32_t mask, uint32_t hash, uint32_t parent, fc_slice text);

static inline bool fc_slice_equals(fc_slice a, const char *p, size_t n)
{
    return a.n == n && (n == 0 || memcmp(a.p, p, n) == 0);
}

static inline bool fc_slice_begins(fc_slice a, fc_slice prefix)
{
    return a.n >= prefix.n && (prefix.n == 0 || memcmp(a.p, prefix.p, prefix.n) == 0);
}

/* Fuzzes CRDT states from peers and causal contexts from clients. Any state that passes validation must be readable and
 * updatable, and must obey the merge laws, so that replicas converge even with a faulty peer.
 *
 * Byte 0 selects the CRDT kind. Three length-prefixed states follow. */
#include <stdlib.h>
#include <string.h>

#include "fc/kv/crdt.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define LATEST (UINT64_MAX / 2)

static void must(bool condition)
{
    if (!condition)
        abort();
}

static fc_slice bytes(const fc_grow *g) { return (fc_slice){g->p, g->len}; }

static bool same(fc_slice a, fc_slice b) { return a.n == b.n && (a.n == 0 || memcmp(a.p, b.p, a.n) == 0); }

static fc_grow merge(fc_slice a, uint64_t a_horizon, fc_slice b, fc_crdt_kind kind)
{
    fc_grow out;
    fc_grow_init(&out, 1 << 24);
    must(fc_crdt_merge((fc_crdt_side){a, a_horizon}, (fc_crdt_side){b, 0}, &out) == 0);
    must(out.len == 0 || fc_crdt_check(bytes(&out), kind, LATEST) == 0);
    return out;
}

static void check_merge_laws(const fc_slice *s, fc_crdt_kind kind)
{
    fc_grow same_one = merge(s[0], 0, s[0], kind);
    must(same(bytes(&same_one), s[0]));
    fc_grow ab = merge(s[0], 0, s[1], kind), ba = merge(s[1], 0, s[0], kind), bc = merge(s[1], 0, s[2], kind);
    must(same(bytes(&ab), bytes(&ba)));
    fc_grow ab_c = merge(bytes(&ab), 0, s[2], kind), a_bc = merge(s[0], 0, bytes(&bc), kind);
    must(same(bytes(&ab_c), bytes(&a_bc)));
    fc_grow purged = merge((fc_slice){0}, LATEST, bytes(&ab_c), kind);
    must(purged.len == 0 || fc_crdt_purgeable(bytes(&purged), LATEST));
    fc_grow *const all[] = {&same_one, &ab, &ba, &bc, &ab_c, &a_bc, &purged};
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        fc_grow_reset(all[i], 0);
}

/* Check that each update produces a valid delta, and that a deletion removes the value. */
static void change(fc_slice state, fc_slice seen, fc_crdt_kind kind)
{
    const fc_stamp stamp = {LATEST - 9, 1};
    const fc_slice words[] = {{"x", 1}, {"", 0}, {"x", 1}};
    fc_grow delta;
    fc_grow_init(&delta, 1 << 24);
    int error = 0;
    if (kind == FC_CRDT_COUNTER)
        error = fc_counter_add(state, stamp, 1, &delta);
    else if (kind == FC_CRDT_SET)
        error = (seen.n % 2 ? fc_set_add : fc_set_remove)(state, stamp, words, 3, &delta);
    else if (kind == FC_CRDT_SIBLINGS)
        error = fc_siblings_write(state, seen, stamp, words[0], 3, &delta);
    must((error < 0) == (delta.len == 0) || kind == FC_CRDT_REGISTER);
    if (delta.len) {
        must(fc_crdt_check(bytes(&delta), kind, LATEST) == 0);
        fc_grow next = merge(state, 0, bytes(&delta), kind);
        fc_grow_reset(&next, 0);
    }
    delta.len = 0;
    must(fc_crdt_delete(state, kind, stamp, &delta) == 0);
    fc_grow next = merge(state, 0, bytes(&delta), kind);
    must(kind == FC_CRDT_REGISTER || !fc_crdt_exists(bytes(&next), 1));
    fc_grow_reset(&next, 0);
    fc_grow_reset(&delta, 0);
}

static void read_all(fc_slice state, fc_crdt_kind kind)
{
    fc_slice text;
    uint64_t until_ms;
    if (kind == FC_CRDT_REGISTER)
        fc_register_read(state, 1, &text, &until_ms);
    else if (kind == FC_CRDT_SET || kind == FC_CRDT_SIBLINGS)
        for (size_t at = 0; fc_members_next(state, &at, &text);)
            must(text.p >= state.p && text.p + text.n <= state.p + state.n);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 1)
        return 0;
    fc_crdt_kind kind = FC_CRDT_REGISTER + data[0] % 4;
    const char *p = (const char *)data + 1, *end = (const char *)data + size;
    fc_slice states[3] = {{0}}, raw = {0};
    for (int i = 0; i < 3 && p < end; i++) {
        size_t n = (uint8_t)*p++;
        raw = (fc_slice){p, n < (size_t)(end - p) ? n : (size_t)(end - p)};
        p += raw.n;
        if (fc_crdt_check(raw, kind, LATEST) == 0)
            states[i] = raw;
    }
    check_merge_laws(states, kind);
    for (int i = 0; i < 3; i++) {
        read_all(states[i], kind);
        change(states[i], i % 2 ? raw : fc_siblings_context(states[0]), kind);
    }
    return 0;
}

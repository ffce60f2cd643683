/* Wire format of Raft messages: one byte for the kind and flags, then varint fields, then the entries. */
#include "fc/base/varint.h"
#include "internal.h"

enum { KIND_MASK = 31, FLAG_REJECTED = 32, FLAG_TRANSFER = 64, FLAG_UNSYNCED = 128 };

#define HEAD_MAX (1 + 10 * FC_VARINT64_MAX)
#define ENTRY_HEAD_MAX (1 + FC_VARINT64_MAX + FC_VARINT32_MAX)
#define PART_SHIFT 6 /* An entry's first byte has its kind, and above it the FC_PART_* flags. */

bool fc_raft_entry_write(fc_grow *out, const fc_raft_entry *e)
{
    if (!fc_grow_reserve(out, ENTRY_HEAD_MAX + (size_t)e->n))
        return false;
    char *p = out->p + out->len;
    *p++ = (char)(e->kind | e->part << PART_SHIFT);
    p = fc_put_varint(p, e->term);
    p = fc_put_varint(p, e->n);
    out->len = (size_t)(p - out->p);
    return fc_grow_add(out, e->p, e->n);
}

int fc_raft_message_write(const fc_raft *r, const fc_raft_message *m, fc_grow *out)
{
    if (!fc_grow_reserve(out, HEAD_MAX))
        return FC_RAFT_ENOMEM;
    char *begin = out->p + out->len, *p = begin;
    *p++ = (char)(m->kind | (m->rejected ? FLAG_REJECTED : 0) | (m->is_transfer ? FLAG_TRANSFER : 0) |
                  (m->unsynced ? FLAG_UNSYNCED : 0));
    const uint64_t fields[] = {m->to,   m->from,          m->term,  m->index, m->log_term,
                               m->hint, m->leader_commit, m->round, m->count};
    for (size_t i = 0; i < FC_ARRAY_LEN(fields); i++)
        p = fc_put_varint(p, fields[i]);
    out->len += (size_t)(p - begin);
    if (m->entries.n)
        return fc_grow_add(out, m->entries.p, m->entries.n) ? 0 : FC_RAFT_ENOMEM;
    for (uint32_t i = 1; i <= m->count; i++)
        if (!fc_raft_entry_write(out, raft_log_at(&r->log, m->index + i)))
            return FC_RAFT_ENOMEM;
    return 0;
}

const char *fc_raft_entry_read(fc_raft_entry *e, const char *p, const char *end)
{
    if (p == end)
        return NULL;
    e->part = (uint8_t)*p >> PART_SHIFT;
    e->kind = (uint8_t)*p++ & ((1 << PART_SHIFT) - 1);
    if (e->kind > FC_RAFT_DATA_UNSYNCED || !(p = fc_get_varint(p, end, &e->term)) ||
        !(p = fc_get_varint32(p, end, &e->n)) || e->n > (size_t)(end - p))
        return NULL;
    e->p = p;
    return p + e->n;
}

int fc_raft_message_read(fc_raft_message *m, const char *p, size_t n)
{
    const char *end = p + n;
    *m = (fc_raft_message){0};
    if (n == 0)
        return FC_RAFT_EFORMAT;
    m->kind = (uint8_t)*p & KIND_MASK;
    m->rejected = (*p & FLAG_REJECTED) != 0;
    m->is_transfer = (*p & FLAG_TRANSFER) != 0;
    m->unsynced = (*p & FLAG_UNSYNCED) != 0;
    if (m->kind == 0 || m->kind > FC_RAFT_RESET_LOG)
        return FC_RAFT_EFORMAT;
    p++;
    uint64_t *const fields[] = {&m->to,       &m->from, &m->term,          &m->index,
                                &m->log_term, &m->hint, &m->leader_commit, &m->round};
    for (size_t i = 0; i < FC_ARRAY_LEN(fields); i++)
        if (!(p = fc_get_varint(p, end, fields[i])))
            return FC_RAFT_EFORMAT;
    if (!(p = fc_get_varint32(p, end, &m->count)) || !m->from || (m->count && m->kind != FC_RAFT_APPEND_ENTRIES) ||
        m->index + m->count < m->index)
        return FC_RAFT_EFORMAT;
    m->entries = (fc_slice){p, (size_t)(end - p)};
    uint64_t term = m->log_term;
    for (uint32_t i = 0; i < m->count; i++) {
        fc_raft_entry e;
        fc_raft_members members;
        if (!(p = fc_raft_entry_read(&e, p, end)) || e.term < term || e.term > m->term ||
            (e.kind == FC_RAFT_MEMBERSHIP && fc_raft_members_read(&members, e.p, e.n) < 0))
            return FC_RAFT_EFORMAT;
        term = e.term;
    }
    return p == end ? 0 : FC_RAFT_EFORMAT;
}

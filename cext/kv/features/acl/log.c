/* ACL LOG: this node's recent denials and failed logins. */
#include "acl.h"
#include "kv/core/client_info.h"
#include "kv/core/reply.h"

/* As in Redis, a denial is added to the count of an equal one among the last ten of the last minute. */
#define MERGED_ENTRIES 10u
#define MERGED_MS 60000u
#define TEXT_MAX 1024u /* Longer names are truncated. */

typedef struct acl_log_entry {
    struct acl_log_entry *next;
    uint64_t count, at_ms, id;
    uint64_t created_ms, updated_ms; /* Unix times. */
    denial_reason reason;
    acl_context context;
    fc_slice object, user, client_info; /* They point into `text`. */
    char text[];
} acl_log_entry;

static fc_slice truncated(fc_slice text) { return (fc_slice){text.p, text.n < TEXT_MAX ? text.n : TEXT_MAX}; }

static fc_slice copy_to(char **to, fc_slice text)
{
    *to = fc_slice_write(*to, text);
    return (fc_slice){*to - text.n, text.n};
}

/* Removes a recent entry for the same denial from the log, and lets the new entry `e` continue its count. */
static void absorb_equal_entry(acl_state *a, acl_log_entry *e)
{
    acl_log_entry **at = &a->log;
    for (uint32_t i = 0; *at && i < MERGED_ENTRIES; i++) {
        acl_log_entry *old = *at;
        bool is_recent = old->at_ms + MERGED_MS > e->at_ms;
        bool is_equal = old->reason == e->reason && old->context == e->context &&
                        fc_slice_equal(old->object, e->object) && fc_slice_equal(old->user, e->user);
        if (is_recent && is_equal) {
            e->count += old->count;
            e->id = old->id;
            e->created_ms = old->created_ms;
            *at = old->next;
            free(old);
            return;
        }
        at = &old->next;
    }
}

/* Puts a denial at the front of ACL LOG, merged with a recent equal one. The entry's strings share its allocation. */
void kvs_acl_log_add(const client *c, denial d, acl_context context, fc_slice user)
{
    acl_state *a = acl_of(c->s);
    char line[CLIENT_LINE_MAX];
    /* The client's description is stored without its final newline. */
    fc_slice info = {line, kvs_client_describe(c, line) - 1};
    fc_slice object = truncated(d.object);
    user = truncated(user);
    acl_log_entry *e = malloc(sizeof *e + object.n + user.n + info.n);
    if (!e)
        return;
    char *to = e->text;
    *e = (acl_log_entry){.count = 1, .at_ms = fc_loop_now_ms(c->s->loop), .reason = d.reason, .context = context};
    e->id = a->log_next_id;
    e->created_ms = fc_wall_ns() / FC_NS_PER_MS;
    e->updated_ms = e->created_ms;
    e->object = copy_to(&to, object);
    e->user = copy_to(&to, user);
    e->client_info = copy_to(&to, info);
    absorb_equal_entry(a, e);
    /* A merged entry has taken over the ID of the earlier one. */
    if (e->count == 1)
        a->log_next_id++;
    e->next = a->log;
    a->log = e;
    kvs_acl_log_trim(c->s, a->log_max);
}

/* Keeps the newest `count` entries, and frees the rest. */
void kvs_acl_log_trim(server *s, uint32_t count)
{
    acl_log_entry **at = &acl_of(s)->log;
    for (uint32_t kept = 0; *at && kept < count; kept++)
        at = &(*at)->next;
    while (*at) {
        acl_log_entry *e = *at;
        *at = e->next;
        free(e);
    }
}

static void put_field(fc_resp_out *out, const char *name, fc_slice value)
{
    kvs_reply_text(out, name);
    fc_resp_put_blob(out, value.p, value.n);
}

void kvs_acl_log_put(server *s, int64_t count)
{
    static const char *const reasons[] = {
        [DENIED_COMMAND] = "command", [DENIED_KEY] = "key", [DENIED_CHANNEL] = "channel", [DENIED_AUTH] = "auth"};
    static const char *const contexts[] = {"toplevel", "multi", "lua"};
    fc_resp_out *out = &s->out;
    int64_t found = 0;
    for (const acl_log_entry *e = acl_of(s)->log; e && found < count; e = e->next)
        found++;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, (uint64_t)found);
    for (const acl_log_entry *e = acl_of(s)->log; found > 0; e = e->next, found--) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 10);
        put_integer_field(out, "count", (int64_t)e->count);
        put_text_field(out, "reason", reasons[e->reason]);
        put_text_field(out, "context", contexts[e->context]);
        put_field(out, "object", e->object);
        put_field(out, "username", e->user);
        PUT_TEXT(out, "age-seconds");
        fc_resp_put_double(out, (double)(fc_loop_now_ms(s->loop) - e->at_ms) / 1000);
        put_field(out, "client-info", e->client_info);
        put_integer_field(out, "entry-id", (int64_t)e->id);
        put_integer_field(out, "timestamp-created", (int64_t)e->created_ms);
        put_integer_field(out, "timestamp-last-updated", (int64_t)e->updated_ms);
    }
}

/* The state of a client: its limits, the reasons for which it waits, and its end. */
#include <stdlib.h>

#include "client.h"
#include "server.h"

#define UNAUTHENTICATED_ARGS_MAX 10u /* The request limits that Redis applies before AUTH (CVE-2021-32675). */
#define UNAUTHENTICATED_BULK_MAX 16384u
#define INLINE_MAX 65536u

void kvs_client_drop_tail(client *c)
{
    if (c->replies.tail)
        fc_buf_unref(c->replies.tail);
    c->replies.tail = NULL;
}

static void free_client(client *c)
{
    for (uint32_t i = 0; i < c->replies.reorder_capacity; i++)
        free(c->replies.reorder[i]);
    free(c->replies.reorder);
    RUN_HOOK(client_free, c);
    fc_resp_request_free(&c->request);
    free(c->in.p);
    free(c->replies.pushes.p);
    free(c->multi.watched.p);
    free(c->info.name);
    free(c->info.lib_name);
    free(c->info.lib_version);
    free(c);
}

void kvs_client_free_if_unused(client *c)
{
    if (c->closed && !c->pending && !c->resume.queued)
        free_client(c);
}

/* Counts the client among the unauthenticated ones of its address, or stops doing so. */
static void set_awaits_login(client *c, bool awaits)
{
    if (awaits == c->awaits_login)
        return;
    c->awaits_login = awaits;
    fc_budget *logins = &c->s->connections.logins;
    fc_account account = fc_account_of(&c->s->hash_key, c->peer);
    if (awaits)
        fc_budget_charge(logins, account, 1);
    else
        fc_budget_release(logins, account, 1);
}

/* Sets the request limits and the login deadline. Both are tight until the client has authenticated. */
void kvs_client_update_limits(client *c)
{
    set_awaits_login(c, !c->authenticated && !c->conn.dead);
    uint32_t request_max = c->s->settings.request_bytes;
    uint32_t bulk_max = c->authenticated ? FC_STRING_MAX : UNAUTHENTICATED_BULK_MAX;
    c->request.limits = (fc_resp_request_limits){
        .args_max = c->authenticated ? INT32_MAX : UNAUTHENTICATED_ARGS_MAX,
        .bulk_max = request_max < bulk_max ? request_max : bulk_max,
        /* Before authentication, a whole request is also limited to INLINE_MAX. */
        .bytes_max = c->authenticated || request_max < INLINE_MAX ? request_max : INLINE_MAX,
        .inline_max = INLINE_MAX,
    };
    if (c->authenticated) {
        c->auth_deadline_ms = 0;
    } else if (!c->auth_deadline_ms && c->s->settings.auth_ms) {
        /* Keep an existing login deadline, so that a client cannot extend it by sending RESET. */
        c->auth_deadline_ms = fc_loop_now_ms(c->s->loop) + c->s->settings.auth_ms;
        if (!c->conn.deadline_ms || c->auth_deadline_ms < c->conn.deadline_ms)
            fc_conn_deadline(&c->conn, c->auth_deadline_ms);
    }
}

client *kvs_client_new(server *s)
{
    client *c = calloc(1, kvs_client_bytes());
    if (!c)
        return NULL;
    c->s = s;
    c->protocol = 2;
    c->replies.next_seq = 1; /* The first request gets the number last_seq + 1. */
    c->read = LEVEL_UNSET;
    c->write = LEVEL_UNSET;
    return c;
}

client *kvs_client_for_call(server *s, fc_kv_call *call)
{
    client *c = kvs_client_new(s);
    if (!c)
        return NULL;
    c->call = call;
    s->access->trust(c);
    /* An internal client has no connection. Mark it as closed, so that it is freed as soon as its command completes. */
    c->conn.dead = true;
    c->closed = true;
    return c;
}

client *kvs_client_find(const server *s, uint64_t id)
{
    client *c = s->connections.first;
    while (c && c->id != id)
        c = c->next;
    return c;
}

/* Removes a client from the list of connections and, if it is waiting to retry a request, from that list too. */
static void unlink_client(connection_list *list, client *c)
{
    if (c->held & HELD_RETRY) {
        client **link = &list->held_first;
        while (*link != c)
            link = &(*link)->next_held;
        *link = c->next_held;
    }
    if (c->prev)
        c->prev->next = c->next;
    else
        list->first = c->next;
    if (c->next)
        c->next->prev = c->prev;
    else
        list->last = c->prev;
}

/* The client stays allocated for as long as batches or the event loop refer to it. */
void kvs_client_close(client *c)
{
    server *s = c->s;
    if (c->conn.dead)
        return;
    RUN_HOOK(client_reset, c);
    RUN_HOOK(client_close, c);
    kvs_client_drop_tail(c);
    unlink_client(&s->connections, c);
    set_awaits_login(c, false);
    s->stats.clients--;
    fc_conn_close(&c->conn);
}

void kvs_client_close_after_reply(client *c)
{
    if (c->conn.dead)
        return;
    c->closing = true;
    fc_loop_later(c->s->loop, &c->resume);
}

/* After the last pending request, the client's later requests may run or, if it has disconnected, it may be freed. */
void kvs_client_complete_pending(client *c, uint32_t count)
{
    c->pending -= count;
    if (c->pending)
        return;
    c->pipeline.only_reads = false;
    c->pipeline.logs_messages = false;
    c->pipeline.relays_messages = false;
    if (c->conn.dead) {
        kvs_client_free_if_unused(c);
        return;
    }
    kvs_client_release(c, HELD_ORDER);
    if (c->closing || c->read_eof) /* on_resume can close the connection, now that all replies are ready. */
        fc_loop_later(c->s->loop, &c->resume);
}

void kvs_client_hold(client *c, uint8_t reason)
{
    /* Only the server knows when a retry may succeed, so it keeps a list of these clients
     * (kvs_clients_release_held). */
    if (reason == HELD_RETRY && !(c->held & HELD_RETRY)) {
        c->next_held = c->s->connections.held_first;
        c->s->connections.held_first = c;
    }
    c->held |= reason;
}

void kvs_client_release(client *c, uint8_t reason)
{
    if (!(c->held & reason))
        return;
    c->held &= (uint8_t)~reason;
    if (!c->held && !c->conn.dead)
        fc_loop_later(c->s->loop, &c->resume);
}

void kvs_clients_release_held(server *s)
{
    if (s->batches.waiting_bytes < s->batches.waiting_bytes_max / 2)
        kvs_clients_release_all_held(s);
}

void kvs_clients_release_all_held(server *s)
{
    while (s->connections.held_first) {
        client *c = s->connections.held_first;
        s->connections.held_first = c->next_held;
        kvs_client_release(c, HELD_RETRY);
    }
}

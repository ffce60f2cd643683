/* The confirmation of logins on a node whose users may lag behind the leader's (topology.users_may_lag).
 *
 * A node accepts a login under the rules of its own replica, which may be stale. The login is confirmed once the node
 * has caught up with the leader afterwards: by a request of the client that goes through the log, or else by an
 * internal read. Until then, any change after which the user rejects the password closes the connection, because that
 * change may have preceded the login. The clocks of different nodes are never compared. */
#include "acl.h"
#include "kv/core/clock.h"
#include "kv/core/propose.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"

static int reply_ok(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    PUT_OK(out);
    return 0;
}

static const fc_command catch_up = {.name = "auth", .flags = FC_COMMAND_READS, .run = reply_ok};

/* Confirms the logins that preceded the internal read, and starts another confirmation if there were later ones. */
static void on_caught_up(fc_kv_call *call, fc_slice reply)
{
    acl_state *a = FC_CONTAINER_OF(call, acl_state, confirmation);
    call->on_reply = NULL; /* No confirmation is pending any more. */
    if (reply.p[0] != '+') /* The read failed. The next tick tries again. */
        return;
    a->confirmed_ms = a->confirming_ms;
    kvs_acl_confirm_logins(a->s);
}

/* Starts an internal linearizable read, whose reply proves that this node has caught up since the logins so far. It
 * does nothing if all logins are confirmed or such a read is pending. */
void kvs_acl_confirm_logins(server *s)
{
    acl_state *a = acl_of(s);
    shard *sh = settings_shard(s);
    bool are_all_confirmed = a->login_ms < a->confirmed_ms;
    if (are_all_confirmed || a->confirmation.on_reply || !sh)
        return;
    client *c = kvs_client_for_call(s, &a->confirmation);
    if (!c)
        return;
    batch *b = NULL;
    if (exec_mode_of(c, sh, /*writes=*/false, FC_KV_LINEARIZABLE) == EXEC_VIA_LOG)
        b = kvs_shard_batch_for(sh, c, /*is_read=*/true);
    if (!b || !kvs_batch_add(b, c, &catch_up, ITEM_COMMAND, &(fc_slice){"auth", 4}, 1)) {
        kvs_client_complete_pending(c, 0); /* Release the internal client. The next tick tries again. */
        return;
    }
    a->confirmation.on_reply = on_caught_up;
    a->confirming_ms = a->login_ms + 1; /* This read does not confirm logins from this time on. */
    kvs_shard_on_enqueued(sh, b, c);
}

/* Marks the client's login as unconfirmed if this node's users may be stale, by giving it a time later than all earlier
 * logins. */
void kvs_acl_doubt_login(client *c)
{
    acl_state *a = acl_of(c->s);
    if (!c->s->topology->users_may_lag)
        return;
    uint64_t now_ms = kvs_clock_ms(c->s);
    a->login_ms = now_ms > a->login_ms ? now_ms : a->login_ms + 1; /* The clock may be set back. */
    c->login.at_ms = a->login_ms;
    kvs_acl_confirm_logins(c->s);
}

/* Calls `reload` while every login counts as unconfirmed, because a snapshot does not show whether a user was deleted
 * and created again. */
void kvs_acl_reload_after_snapshot(server *s, void (*reload)(server *s))
{
    acl_state *a = acl_of(s);
    uint64_t confirmed_ms = a->confirmed_ms;
    /* A login is unconfirmed if its login.at_ms is at least confirmed_ms. LOGIN_CONFIRMED is the lowest such value, so
     * this covers all logins. */
    a->confirmed_ms = LOGIN_CONFIRMED;
    reload(s);
    a->confirmed_ms = confirmed_ms;
}

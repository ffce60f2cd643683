/* CLIENT PAUSE delays all keyspace commands, or only writes. Server commands such as PING, INFO and CLIENT UNPAUSE
 * still run, so that operators can inspect a paused server. The housekeeping timer resumes the waiting clients. */
#include "kv/admin/admin.h"
#include "reply.h"

static void end_timed_pause(server *s)
{
    s->pause.until_ms = 0;
    s->pause.all = false;
}

bool kvs_is_paused(server *s, bool writes)
{
    if (fc_loop_now_ms(s->loop) >= s->pause.until_ms)
        end_timed_pause(s);
    return s->pause.all || (writes && may_be_paused(s));
}

void kvs_pause(server *s, uint64_t ms, bool all)
{
    s->pause.all = kvs_is_paused(s, false) || all;
    uint64_t until_ms = fc_loop_now_ms(s->loop) + ms;
    if (s->pause.until_ms < until_ms)
        s->pause.until_ms = until_ms;
}

void fc_kvserver_hold_writes(fc_kvserver *s, bool hold) { s->pause.writes_held = hold; }

void kvs_client_pause(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    int64_t ms;
    bool writes = argc == 4 && arg_is(args[3], "write");
    if (!arg_number(args[2], &ms) || ms > INT64_MAX / 2) {
        PUT_ERROR(&s->out, "ERR timeout is not an integer or out of range");
    } else if (ms < 0) {
        PUT_ERROR(&s->out, "ERR timeout is negative");
    } else if (argc == 4 && !writes && !arg_is(args[3], "all")) {
        PUT_ERROR(&s->out, "ERR CLIENT PAUSE mode must be WRITE or ALL");
    } else {
        kvs_pause(s, (uint64_t)ms, !writes);
        PUT_OK(&s->out);
    }
}

void kvs_client_unpause(client *c)
{
    end_timed_pause(c->s);
    kvs_clients_release_held(c->s);
    PUT_OK(&c->s->out);
}

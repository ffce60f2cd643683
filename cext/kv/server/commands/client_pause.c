/* CLIENT PAUSE delays all keyspace commands, or only writes. Server commands such as PING, INFO and CLIENT UNPAUSE
 * still run, so that operators can inspect a paused server. The housekeeping timer resumes the waiting clients. */
#include "admin.h"
#include "kv/server/reply.h"

bool kvs_is_paused(server *s, bool writes)
{
    if (fc_loop_now_ms(s->loop) >= s->paused_until_ms)
        s->paused_until_ms = 0;
    return s->paused_until_ms && (s->paused_all || writes);
}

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
        uint64_t until_ms = fc_loop_now_ms(s->loop) + (uint64_t)ms;
        /* Overlapping pauses use the later deadline and the stricter mode. */
        if (kvs_is_paused(s, true)) {
            until_ms = until_ms > s->paused_until_ms ? until_ms : s->paused_until_ms;
            writes = writes && !s->paused_all;
        }
        s->paused_until_ms = until_ms;
        s->paused_all = !writes;
        PUT_OK(&s->out);
    }
}

void kvs_client_unpause(client *c)
{
    c->s->paused_until_ms = 0;
    kvs_clients_release_held(c->s);
    PUT_OK(&c->s->out);
}

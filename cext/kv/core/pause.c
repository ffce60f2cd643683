#include "pause.h"

void kvs_unpause(server *s)
{
    s->pause.until_ms = 0;
    s->pause.all = false;
}

bool kvs_is_paused(server *s, bool writes)
{
    if (fc_loop_now_ms(s->loop) >= s->pause.until_ms)
        kvs_unpause(s);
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

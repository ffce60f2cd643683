/* Topics, subscriptions, and when the ring is looked at. */
#include "internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#define WATCH_MS 1000u

/* --- looking ------------------------------------------------------------------------------------------------------ */

static void look(fc_fanout *f)
{
    uint64_t begin = fc_monotonic_ns(), until = begin + f->budget_ns;
    bool is_more;
    fc_channels_awake(f->channels);
    /* Who was behind goes first, but for half of the time at most: neither they nor the others may starve. */
    for (fc_client *c; (c = line_take(&f->lagging));) {
        catch_up(c);
        if (fc_monotonic_ns() > begin + f->budget_ns / 2)
            break;
    }
    do
        is_more = !serve_turn(f, until) || begin_turn(f);
    while (is_more && fc_monotonic_ns() < until);
    if (is_more || !line_empty(&f->lagging))
        go_on_soon(f);
}

static void on_again(fc_loop *loop, fc_task *task)
{
    (void)loop;
    fc_fanout *f = FC_CONTAINER_OF(task, fc_fanout, again);
    if (f->freed)
        free(f);
    else
        look(f);
}

void go_on_soon(fc_fanout *f) { fc_loop_later(f->loop, &f->again); }

static void on_woken(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_fanout *f = FC_CONTAINER_OF(io, fc_fanout, io);
    char scrap[8];
    (void)events;
    if (recv(io->fd, scrap, sizeof scrap, MSG_DONTWAIT) < 0 && errno != EAGAIN)
        return;
    uint32_t patience = fc_channels_patience(f->channels);
    uint64_t at = fc_loop_now_ms(loop) + patience;
    if (patience) {
        if (!fc_timer_armed(&f->timer) || f->timer.at > at)
            fc_loop_timer(loop, &f->timer, at);
        return;
    }
    fc_loop_timer_cancel(loop, &f->timer);
    look(f);
}

static void on_timer(fc_timer *timer, void *ctx)
{
    (void)ctx;
    look(FC_CONTAINER_OF(timer, fc_fanout, timer));
}

static void on_watch(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + WATCH_MS);
    look(FC_CONTAINER_OF(timer, fc_fanout, watch));
}

/* --- life --------------------------------------------------------------------------------------------------------- */

fc_fanout *fc_fanout_new(fc_loop *loop, fc_channels *channels, const fc_fanout_ops *ops, void *owner,
                         uint64_t budget_ns)
{
    fc_fanout *f = calloc(1, sizeof *f);
    if (!f)
        return NULL;
    *f = (fc_fanout){.loop = loop,
                     .channels = channels,
                     .ops = ops,
                     .owner = owner,
                     .budget_ns = budget_ns,
                     .compress_min = UINT32_MAX,
                     .cursor = fc_channels_written(channels),
                     .io = {.fn = on_woken, .fd = channels->fd},
                     .timer = {.fn = on_timer},
                     .watch = {.fn = on_watch},
                     .again = {.fn = on_again}};
    line_init(&f->turn.due);
    line_init(&f->lagging);
    line_init(&f->incomplete);
    fc_grow_init(&f->turn.frames, SIZE_MAX);
    fc_grow_init(&f->turn.packed, SIZE_MAX);
    fc_grow_init(&f->turn.mixed, SIZE_MAX);
    fc_grow_init(&f->packed, SIZE_MAX);
    fc_grow_init(&f->missed, SIZE_MAX);
    f->topics = calloc((size_t)channels->slots_mask + 1, sizeof *f->topics);
    if (!f->topics || fc_loop_watch(loop, &f->io, EPOLLIN) < 0) {
        free(f->topics);
        free(f);
        return NULL;
    }
    fc_loop_timer(loop, &f->watch, fc_loop_now_ms(loop) + WATCH_MS);
    return f;
}

void fc_fanout_free(fc_fanout *f)
{
    fc_loop_unwatch(f->loop, &f->io);
    fc_loop_timer_cancel(f->loop, &f->timer);
    fc_loop_timer_cancel(f->loop, &f->watch);
    fc_deflater_free(f->deflater);
    for (uint32_t slot = 0; slot <= f->channels->slots_mask; slot++)
        if (f->topics[slot]) { /* the process itself listened to it */
            free(f->topics[slot]->members);
            free(f->topics[slot]);
        }
    free(f->turn.frames.p);
    free(f->turn.packed.p);
    free(f->turn.mixed.p);
    free(f->packed.p);
    free(f->missed.p);
    free(f->topics);
    if (f->again.queued)
        f->freed = true; /* on_again has the last reference */
    else
        free(f);
}

const fc_fanout_stats *fc_fanout_stats_of(const fc_fanout *f) { return &f->stats; }
void fc_fanout_measure(fc_fanout *f, uint64_t *cells) { f->latency = cells; }
void fc_fanout_compress(fc_fanout *f, uint32_t min_bytes) { f->compress_min = min_bytes; }

/* --- subscriptions ------------------------------------------------------------------------------------------------ */

fc_subscription *subscription_of(const fc_client *c, uint32_t slot)
{
    for (fc_subscription *s = c->subscriptions; s; s = s->next)
        if (s->topic->slot == slot)
            return s;
    return NULL;
}

void fc_fanout_each(fc_fanout *f, uint32_t slot, void (*fn)(fc_client *c, void *arg), void *arg)
{
    /* From the end: who leaves is replaced by one who has been called already. The last to leave takes the topic with
     * him. */
    for (uint32_t i = fc_fanout_subscribers(f, slot); i-- > 0;)
        fn(f->topics[slot]->members[i].client, arg);
}

uint32_t fc_fanout_subscribers(const fc_fanout *f, uint32_t slot) { return f->topics[slot] ? f->topics[slot]->len : 0; }

/* Of a channel that this process has entered. */
static fc_topic *topic_of(fc_fanout *f, const fc_channels_position *from)
{
    fc_topic *t = f->topics[from->slot];
    if (t)
        return t;
    t = malloc(sizeof *t);
    if (!t) {
        fc_channels_exit(f->channels, from->slot);
        return NULL;
    }
    *t = (fc_topic){.slot = from->slot, .ring = from->ring, .offset = from->offset, .epoch = from->epoch};
    f->topics[from->slot] = t;
    f->stats.topics++;
    return t;
}

static void drop_if_empty(fc_fanout *f, fc_topic *t)
{
    if (t->len || t->heard)
        return;
    fc_channels_exit(f->channels, t->slot);
    f->topics[t->slot] = NULL;
    f->stats.topics--;
    free(t->members);
    free(t);
}

/* One more member's room. Most topics have one member, so it begins with that. */
static bool has_room(fc_topic *t)
{
    if (t->len < t->cap)
        return true;
    uint32_t cap = t->cap ? t->cap * 2 : 1;
    member *members = realloc(t->members, cap * sizeof *members);
    if (!members)
        return false;
    t->members = members;
    t->cap = cap;
    return true;
}

int fc_fanout_listen(fc_fanout *f, fc_slice channel, fc_channels_position *where)
{
    int rc = fc_channels_enter(f->channels, channel, fc_monotonic_ns() / FC_NS_PER_MS, where);
    fc_topic *t = rc < 0 ? NULL : topic_of(f, where);
    if (t)
        t->heard = true;
    else if (rc == 0)
        rc = FC_CHANNELS_ESYS;
    return rc;
}

void fc_fanout_unlisten(fc_fanout *f, uint32_t slot)
{
    fc_topic *t = f->topics[slot];
    if (!t)
        return;
    t->heard = false;
    drop_if_empty(f, t);
}

int fc_client_enter(fc_client *c, fc_slice channel, fc_channels_position *from)
{
    fc_fanout *f = c->fanout;
    int rc = fc_channels_enter(f->channels, channel, fc_monotonic_ns() / FC_NS_PER_MS, from);
    if (rc < 0)
        return rc;
    fc_subscription *s = subscription_of(c, from->slot);
    if (!s) {
        fc_topic *t = topic_of(f, from);
        if (t && has_room(t) && (s = malloc(sizeof *s))) {
            *s = (fc_subscription){.topic = t, .next = c->subscriptions, .at = t->len};
            t->members[t->len++].client = c;
            c->subscriptions = s;
            f->stats.subscriptions++;
        } else {
            if (t)
                drop_if_empty(f, t);
            errno = ENOMEM;
            return FC_CHANNELS_ESYS;
        }
    }
    s->ring = UINT64_MAX;
    s->epoch = from->epoch;
    s->topic->members[s->at].fresh = s;
    return 0;
}

/* Records from `ring` on have passed, and he goes back for them; his other topics stay where they are. */
static void go_back(fc_client *c, const fc_subscription *s, uint64_t ring)
{
    fc_fanout *f = c->fanout;
    uint64_t here = c->lagging ? c->cursor : f->cursor;
    if (c->due) { /* of a turn that was interrupted */
        here = f->turn.records[__builtin_ctzll(c->due)].position;
        c->due = 0;
    }
    for (fc_subscription *other = c->subscriptions; other; other = other->next)
        if (other != s && other->ring < here)
            other->ring = here;
    lag(c, ring < here ? ring : here);
}

void fc_client_follow(fc_client *c, uint32_t slot, uint64_t ring, uint64_t offset)
{
    fc_subscription *s = subscription_of(c, slot);
    if (!s)
        return;
    if (ring < s->topic->ring)
        ring = s->topic->ring;
    s->ring = ring;
    s->offset = offset;
    s->topic->members[s->at].fresh = s;
    if (ring < c->fanout->cursor)
        go_back(c, s, ring);
}

bool fc_client_exit(fc_client *c, uint32_t slot)
{
    for (fc_subscription **link = &c->subscriptions; *link; link = &(*link)->next) {
        fc_subscription *s = *link;
        fc_topic *t = s->topic;
        if (t->slot != slot)
            continue;
        c->due &= ~t->due;
        *link = s->next;
        t->len--;
        if (s->at < t->len) { /* the last one takes his place */
            t->members[s->at] = t->members[t->len];
            subscription_of(t->members[s->at].client, slot)->at = s->at;
        }
        free(s);
        c->fanout->stats.subscriptions--;
        drop_if_empty(c->fanout, t);
        return true;
    }
    return false;
}

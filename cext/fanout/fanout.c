/* Creates and frees the fan-out, which delivers published messages to WebSocket clients. Also manages subscriptions and
 * polls the shared ring buffer for new messages. */
#include "internal.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "fc/base/array.h"
#include "fc/base/clock.h"

#define WATCH_MS 1000u

/* --- polling --- */

static void poll_ring(fc_fanout *f)
{
    uint64_t begin = fc_monotonic_ns(), until = begin + f->budget_ns;
    bool has_more;
    fc_channels_rearm(f->channels);
    /* First serve the clients that have fallen behind. They get at most half of the time budget, so that new messages
     * are still delivered. */
    for (fc_client *c; (c = list_pop(&f->lagging));) {
        fanout_catch_up(c);
        if (fc_monotonic_ns() > begin + f->budget_ns / 2)
            break;
    }
    do
        has_more = !fanout_deliver_batch(f, until) || fanout_read_batch(f);
    while (has_more && fc_monotonic_ns() < until);
    fc_channels_advance(f->channels, f->cursor);
    if (has_more || !list_empty(&f->lagging))
        fanout_schedule(f);
}

static void on_again(fc_loop *loop, fc_task *task)
{
    fc_fanout *f = FC_CONTAINER_OF(task, fc_fanout, again);
    if (f->freed)
        free(f);
    else
        poll_ring(f);
}

void fanout_schedule(fc_fanout *f) { fc_loop_later(f->loop, &f->again); }

static void on_woken(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_fanout *f = FC_CONTAINER_OF(io, fc_fanout, io);
    char discard[8];
    if (recv(io->fd, discard, sizeof discard, MSG_DONTWAIT) < 0 && errno != EAGAIN)
        return;
    uint32_t delay_ms = fc_channels_allowed_delay(f->channels);
    uint64_t at = fc_loop_now_ms(loop) + delay_ms;
    if (delay_ms) {
        if (!fc_timer_armed(&f->timer) || f->timer.at > at)
            fc_loop_timer(loop, &f->timer, at);
        return;
    }
    fc_loop_timer_cancel(loop, &f->timer);
    poll_ring(f);
}

static void on_timer(fc_timer *timer, void *ctx) { poll_ring(FC_CONTAINER_OF(timer, fc_fanout, timer)); }

static void on_watch(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + fc_ms_until_full_second());
    poll_ring(FC_CONTAINER_OF(timer, fc_fanout, watch));
}

static void on_retry(fc_timer *timer, void *ctx)
{
    fc_fanout *f = FC_CONTAINER_OF(timer, fc_fanout, retry);
    for (fc_client *c; (c = list_pop(&f->waiting));)
        list_append(&f->lagging, &c->link);
    fanout_schedule(f);
}

/* --- lifecycle --- */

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
                     .retry = {.fn = on_retry},
                     .again = {.fn = on_again}};
    list_init(&f->batch.due);
    list_init(&f->lagging);
    list_init(&f->waiting);
    f->memory.total = f->connections.total = UINT64_MAX;
    fanout_init_buffers(f);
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
    fc_loop_timer_cancel(f->loop, &f->retry);
    fc_deflater_free(f->deflater);
    for (uint32_t slot = 0; slot <= f->channels->slots_mask; slot++)
        if (f->topics[slot]) { /* All clients are closed, so only channels registered with fc_fanout_listen remain. */
            free(f->topics[slot]->members);
            free(f->topics[slot]);
        }
    fanout_free_buffers(f);
    free(f->topics);
    if (f->again.queued)
        f->freed = true; /* Defer freeing `f` to the on_again task, which is already queued. */
    else
        free(f);
}

const fc_fanout_stats *fc_fanout_stats_of(const fc_fanout *f) { return &f->stats; }
fc_budget *fc_fanout_memory(fc_fanout *f) { return &f->memory; }
fc_budget *fc_fanout_connections(fc_fanout *f) { return &f->connections; }
void fc_fanout_measure(fc_fanout *f, uint64_t *cells) { f->latency = cells; }
void fc_fanout_compress(fc_fanout *f, uint32_t min_bytes) { f->compress_min = min_bytes; }

/* --- subscriptions ------------------------------------------------------------------------------------------------ */

fc_subscription *fanout_find_subscription(const fc_client *c, uint32_t slot)
{
    for (fc_subscription *s = c->subscriptions; s; s = s->next)
        if (s->topic->slot == slot)
            return s;
    return NULL;
}

void fc_fanout_each(fc_fanout *f, uint32_t slot, void (*fn)(fc_client *c, void *arg), void *arg)
{
    /* `fn` may unsubscribe the client, which moves the array's last entry into its position and may free an empty
     * array. Iterating backwards is safe in both cases. */
    for (uint32_t i = fc_fanout_subscribers(f, slot); i-- > 0;)
        fn(f->topics[slot]->members[i].client, arg);
}

uint32_t fc_fanout_subscribers(const fc_fanout *f, uint32_t slot) { return f->topics[slot] ? f->topics[slot]->len : 0; }

/* Find or create the topic of a channel that this process has subscribed to. Returns NULL if out of memory. */
static fc_topic *topic_of(fc_fanout *f, const fc_channels_position *from)
{
    fc_topic *t = f->topics[from->slot];
    if (t)
        return t;
    t = malloc(sizeof *t);
    if (!t) {
        fc_channels_unsubscribe(f->channels, from->slot);
        return NULL;
    }
    *t = (fc_topic){.slot = from->slot,
                    .ring = from->ring,
                    .offset = from->offset,
                    .last_position = NO_POSITION,
                    .epoch = from->epoch};
    f->topics[from->slot] = t;
    f->stats.topics++;
    return t;
}

static void drop_if_empty(fc_fanout *f, fc_topic *t)
{
    if (t->len || t->has_listener)
        return;
    fc_channels_unsubscribe(f->channels, t->slot);
    f->topics[t->slot] = NULL;
    f->stats.topics--;
    free(t->members);
    free(t);
}

/* Ensure capacity for one more member. The array starts at one, because most topics have a single member. */
static bool reserve_member(fc_topic *t) { return t->len < t->cap || FC_ARRAY_GROW(t->members, t->cap, 1); }

int fc_fanout_listen(fc_fanout *f, fc_slice channel, fc_channels_position *where)
{
    int rc = fc_channels_subscribe(f->channels, channel, fc_monotonic_ns() / FC_NS_PER_MS, where);
    fc_topic *t = rc < 0 ? NULL : topic_of(f, where);
    if (t)
        t->has_listener = true;
    else if (rc == 0)
        rc = FC_CHANNELS_ESYS;
    return rc;
}

void fc_fanout_unlisten(fc_fanout *f, uint32_t slot)
{
    fc_topic *t = f->topics[slot];
    if (!t)
        return;
    t->has_listener = false;
    drop_if_empty(f, t);
}

int fc_client_subscribe(fc_client *c, fc_slice channel, fc_channels_position *from)
{
    fc_fanout *f = c->fanout;
    int rc = fc_channels_subscribe(f->channels, channel, fc_monotonic_ns() / FC_NS_PER_MS, from);
    if (rc < 0)
        return rc;
    fc_subscription *s = fanout_find_subscription(c, from->slot);
    if (!s) {
        fc_topic *t = topic_of(f, from);
        if (t && reserve_member(t) && (s = malloc(sizeof *s))) {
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

/* Move the client's read cursor back to position `ring` of the ring buffer, so that it receives earlier messages for
 * subscription `s`. Messages of its other subscriptions are not sent again. */
static void rewind_client(fc_client *c, const fc_subscription *s, uint64_t ring)
{
    fc_fanout *f = c->fanout;
    uint64_t current = c->lagging ? c->cursor : f->cursor;
    /* The client has not been sent its part of the current batch yet, so it is still at the first of those messages. */
    if (c->due) {
        current = f->batch.records[__builtin_ctzll(c->due)].position;
        c->due = 0;
    }
    for (fc_subscription *other = c->subscriptions; other; other = other->next)
        if (other != s && other->ring < current)
            other->ring = current;
    fanout_start_lagging(c, ring < current ? ring : current);
}

void fc_client_follow(fc_client *c, uint32_t slot, uint64_t ring, uint64_t offset)
{
    fc_subscription *s = fanout_find_subscription(c, slot);
    if (!s)
        return;
    if (ring < s->topic->ring)
        ring = s->topic->ring;
    s->ring = ring;
    s->offset = offset;
    if (s->custom)
        s->custom->last_sent = NO_POSITION;
    s->topic->members[s->at].fresh = s;
    if (ring < c->fanout->cursor)
        rewind_client(c, s, ring);
}

bool fc_client_customize(fc_client *c, uint32_t slot, fc_custom_delivery *custom)
{
    fc_subscription *s = fanout_find_subscription(c, slot);
    if (!s)
        return false;
    c->customized = true;
    s->custom = custom;
    custom->last_sent = NO_POSITION;
    return true;
}

bool fc_client_unsubscribe(fc_client *c, uint32_t slot)
{
    for (fc_subscription **link = &c->subscriptions; *link; link = &(*link)->next) {
        fc_subscription *s = *link;
        fc_topic *t = s->topic;
        if (t->slot != slot)
            continue;
        c->due &= ~t->due;
        *link = s->next;
        t->len--;
        if (s->at < t->len) { /* Move the last member into the freed position. */
            t->members[s->at] = t->members[t->len];
            fanout_find_subscription(t->members[s->at].client, slot)->at = s->at;
        }
        free(s);
        c->fanout->stats.subscriptions--;
        drop_if_empty(c->fanout, t);
        return true;
    }
    return false;
}

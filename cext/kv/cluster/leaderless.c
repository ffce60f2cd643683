/* Keys under the prefixes that can always be written (fc/kv/available.h): any node takes their commands, whoever has
 * them. They have a folder of their own, `available`, and are in no shard. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "kv/server/internal.h"

struct available {
    server *s;
    fc_available *keys;
    fc_disk *folder;
    fc_available_node nodes[FC_AVAILABLE_NODES];
    uint32_t nodes_count;
    uint32_t waiting; /* clients, for answers */
    fc_task turn;
    fc_timer timer;
    fc_wal_watch watch;
    fc_io io; /* the watch's event */
};

/* --- time --------------------------------------------------------------------------------------------------------- */

/* When something may have become durable, or has begun to wait for that. */
static void turn(available *x)
{
    fc_loop *loop = x->s->loop;
    fc_wal *log = fc_available_log(x->keys);
    fc_available_turn(x->keys, fc_loop_now_ms(loop), server_clock(x->s));
    fc_wal_pos pos = fc_available_waits_for(x->keys);
    if (pos != FC_WAL_NOTHING && !fc_wal_watch_for(log, &x->watch, pos))
        fc_loop_later(loop, &x->turn);
}

static void on_turn(fc_loop *loop, fc_task *task)
{
    (void)loop;
    available *x = FC_CONTAINER_OF(task, available, turn);
    if (x->keys)
        turn(x);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    (void)events;
    available *x = FC_CONTAINER_OF(io, available, io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) == sizeof count)
        fc_loop_later(loop, &x->turn);
}

/* Who is connected is known to the host alone. */
static void look_at_nodes(available *x)
{
    bool changed = false;
    for (uint32_t i = 0; i < x->nodes_count; i++) {
        fc_available_node *n = &x->nodes[i];
        bool connected = n->id == x->s->settings.id || fc_kvserver_is_connected(x->s, n->id);
        changed |= connected != n->connected;
        n->connected = connected;
    }
    if (changed) {
        nodes_tick(x->s); /* A new peer must learn this node's clock before a request makes it take a timestamp. */
        fc_available_nodes(x->keys, x->nodes, x->nodes_count);
    }
}

static void on_timer(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    available *x = FC_CONTAINER_OF(timer, available, timer);
    if (x->s->host)
        look_at_nodes(x);
    turn(x);
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + FC_AVAILABLE_TURN_MS);
}

int fc_kvserver_share(fc_kvserver *s, const fc_available_node *nodes, uint32_t count)
{
    available *x = s->available;
    if (!x || !s->host || count > FC_AVAILABLE_NODES)
        return x ? -EINVAL : 0;
    memcpy(x->nodes, nodes, count * sizeof *nodes);
    x->nodes_count = count;
    for (uint32_t i = 0; i < count; i++)
        x->nodes[i].connected = false;
    look_at_nodes(x);
    return 0;
}

/* --- beginning and end -------------------------------------------------------------------------------------------- */

static void on_send(void *owner, uint64_t to, fc_slice text)
{
    const available *x = owner;
    if (x->s->host)
        nodes_say(x->s, NODE_AVAILABLE, to, text);
}

static fc_hash_key derive_key(const char *secret)
{
    uint64_t hash[2];
    fc_hash128(&(fc_hash_key){0}, secret, strlen(secret), hash);
    return (fc_hash_key){hash[0], hash[1]};
}

int available_open(server *s, fc_kv_trouble *trouble)
{
    const fc_kv_settings *o = &s->settings;
    fc_available_trouble why = {0};
    fc_available_options options = {
        .id = o->id ? o->id : 1, .spaces_count = o->spaces_count, .memory = o->write == FC_KV_MEMORY, .send = on_send};
    if (!o->spaces_count)
        return 0;
    options.secret = derive_key(o->secret);
    if (o->alternate_secret[0])
        options.alternate_secret = derive_key(o->alternate_secret);
    memcpy(options.spaces, o->spaces, sizeof options.spaces);
    available *x = s->available = calloc(1, sizeof *x);
    if (!x)
        return -ENOMEM;
    x->s = s;
    options.owner = x;
    int error = data_dir_check_available(s->disk, trouble);
    if (error)
        return error;
    error = fc_disk_make_dir(s->disk, "available");
    if (!error)
        error = fc_disk_sync_dir(s->disk, "");
    if (!error)
        error = fc_disk_folder(s->disk, "available", &x->folder);
    if (!error)
        error = fc_available_open(x->folder, &options, &why, &x->keys);
    snprintf(trouble->text, sizeof trouble->text, "%s", why.text);
    if (error)
        return error;
    fc_wal_report log;
    fc_wal_get_report(fc_available_log(x->keys), &log);
    data_dir_report_torn_tail("available/", &log);
    data_dir_expect_available(s->disk);
    return 0;
}

bool available_is_full(const server *s)
{
    fc_wal_report log = {0};
    if (s->available && s->available->keys)
        fc_wal_get_report(fc_available_log(s->available->keys), &log);
    return log.full;
}

int available_start(server *s)
{
    available *x = s->available;
    if (!x)
        return 0;
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    x->turn.fn = on_turn;
    x->timer.fn = on_timer;
    x->io = (fc_io){.fn = on_event, .fd = fd};
    x->watch = (fc_wal_watch){.event_fd = fd, .wanted = FC_WAL_NOTHING};
    int error = fc_loop_watch(s->loop, &x->io, EPOLLIN);
    if (error < 0) {
        close(fd);
        return error;
    }
    fc_wal_watch_add(fc_available_log(x->keys), &x->watch);
    turn(x); /* it knows the time then */
    if (!s->host)
        fc_available_nodes(x->keys, &(fc_available_node){.id = 1, .connected = true}, 1);
    fc_loop_timer(s->loop, &x->timer, fc_loop_now_ms(s->loop) + FC_AVAILABLE_TURN_MS);
    return 0;
}

int available_stop(server *s)
{
    available *x = s->available;
    if (!x || !x->keys)
        return 0;
    if (x->io.fn) {
        fc_loop_timer_cancel(s->loop, &x->timer);
        fc_wal_watch_remove(fc_available_log(x->keys), &x->watch);
        fc_loop_unwatch(s->loop, &x->io);
        close(x->io.fd);
    }
    fc_available *keys = x->keys;
    x->keys = NULL;
    return fc_available_close(keys);
}

void available_free(server *s)
{
    available_stop(s);
    if (s->available && s->available->folder)
        fc_disk_close(s->available->folder);
    free(s->available);
}

bool available_quiet(const server *s) { return !s->available || !s->available->waiting; }

fc_available *available_keys(const server *s) { return s->available ? s->available->keys : NULL; }

fc_available_stats available_stats(const server *s)
{
    return available_keys(s) ? fc_available_stats_of(s->available->keys) : (fc_available_stats){0};
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

bool is_available(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    const fc_available *keys = s->available->keys;
    if (!keys)
        return false;
    if (!command) /* it may have one that others have not */
        return argc > 1 && fc_available_space_of(keys, args[1]);
    if (own_of(command))
        return false;
    if (has_one_place(command))
        return command->first_key && (uint32_t)command->first_key < argc &&
               fc_available_space_of(keys, args[command->first_key]);
    uint32_t *at = malloc(argc * sizeof *at);
    int n = at ? fc_command_keys(command, args, argc, at, argc) : 0;
    bool any = false;
    for (int i = 0; i < n && !any; i++)
        any = fc_available_space_of(keys, args[at[i]]);
    free(at);
    return any;
}

static void on_answer(void *who, fc_slice reply)
{
    client *c = who;
    fc_resp_out *out = &c->s->out;
    c->s->available->waiting--;
    size_t from = out->n;
    fc_resp_put_raw(out, reply.p, reply.n);
    if (c == c->s->current) { /* it waits for this, and goes on by itself */
        c->unanswered--;
        return;
    }
    client_answer_done(c, from);
    client_deliver(c, from);
    client_answered(c, 1);
}

bool run_available(client *c, const fc_slice *args, uint32_t argc)
{
    available *x = c->s->available;
    if (c->unanswered) {
        client_hold(c, HELD_ORDER);
        return false;
    }
    if (c->transaction) {
        PUT_ERROR(&c->s->out, "ERR Available keys have no part in transactions");
        c->spoilt = true;
        return true;
    }
    c->unanswered++;
    x->waiting++;
    fc_available_time(x->keys, fc_loop_now_ms(c->s->loop), server_clock(c->s));
    fc_available_command(x->keys, args, argc, c->protocol, on_answer, c);
    if (c->unanswered)
        client_hold(c, HELD_ORDER);
    fc_loop_later(c->s->loop, &x->turn);
    return true;
}

void available_told(server *s, uint64_t from, fc_slice text)
{
    if (!available_keys(s))
        return;
    fc_available_time(s->available->keys, fc_loop_now_ms(s->loop), server_clock(s));
    fc_available_told(s->available->keys, from, text);
    fc_loop_later(s->loop, &s->available->turn);
}

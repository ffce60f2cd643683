#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "connection.h"
#include "fc/base/hash.h"

#define BACKOFF_MS 10u
#define REDIRECTS_MAX 16u /* Maximum redirects per request, to break redirect loops. */
/* Buffer memory allowed per client, in addition to its queued requests. It includes slack, because the buffer pool
 * allocates whole slabs. */
#define CLIENT_BYTES (256ul * 1024)
#define LOOP_BUDGET_NS (5 * FC_NS_PER_MS)

/* --- request scheduling --- */

static bool next_request(fc_respload *load, uint64_t now_ns, request *r)
{
    const fc_respload_options *o = &load->options;
    *r = (request){.start_ns = now_ns, .write = true};
    if (load->status.phase == FC_RESPLOAD_FILL) {
        r->key = load->next_key;
        load->next_key += r->key < o->keys;
        return r->key < o->keys;
    }
    if (load->status.phase > FC_RESPLOAD_MEASURE || now_ns >= load->status.end_ns)
        return false;
    r->key = fc_hash_next(&load->random) % o->keys;
    r->write = (double)(fc_hash_next(&load->random) >> 11) * 0x1p-53 >= o->reads;
    return true;
}

static uint32_t slot_of(uint64_t key)
{
    char text[] = KEY_ZERO;
    respload_put_key(text, key);
    return fc_crc16_slot(text, sizeof text - 1);
}

static bool send_to(client *c, uint32_t node, request r)
{
    if (!c->conns[node] && !(c->conns[node] = respload_conn_new(c, node)))
        return false;
    respload_conn_push(c->conns[node], r);
    return true;
}

void respload_next(client *c, uint64_t now_ns)
{
    fc_respload *load = c->load;
    request r;
    while (!c->backing_off && c->in_flight < load->options.pipeline && next_request(load, now_ns, &r)) {
        c->in_flight++;
        load->in_flight++;
        if (!send_to(c, load->options.cluster ? load->slots[slot_of(r.key)] : 0, r))
            respload_failed(c, (fc_slice){"memory", 6});
    }
    for (uint32_t i = 0; i < load->nodes_count; i++)
        if (c->conns[i])
            respload_conn_flush(c->conns[i]);
}

/* --- results --- */

static void finish_request(client *c)
{
    c->in_flight--;
    c->load->in_flight--;
}

void respload_done(client *c, const request *r, char type, uint64_t now_ns)
{
    fc_respload_status *st = &c->load->status;
    finish_request(c);
    if (st->phase == FC_RESPLOAD_FILL)
        st->filled++;
    else if (r->start_ns >= st->begin_ns) {
        *(r->write ? &st->writes : &st->reads) += 1;
        st->missing += type == FC_RESP_NULL;
        fc_hist_record(FC_RESPLOAD_LATENCY, r->write ? st->write_latency : st->read_latency, now_ns - r->start_ns);
    }
}

void respload_failed(client *c, fc_slice why)
{
    fc_respload *load = c->load;
    const char *end = memchr(why.p, ' ', why.n);
    size_t n = end ? (size_t)(end - why.p) : why.n;
    uint32_t i = 0;
    finish_request(c);
    n = n < FC_RESPLOAD_WORD_MAX ? n : FC_RESPLOAD_WORD_MAX - 1;
    fc_respload_error *e = load->status.errors;
    while (i + 1 < FC_RESPLOAD_ERRORS_MAX && e[i].count && (strlen(e[i].word) != n || memcmp(e[i].word, why.p, n)))
        i++;
    if (!e[i].count)
        memcpy(e[i].word, i + 1 < FC_RESPLOAD_ERRORS_MAX ? why.p : "others", i + 1 < FC_RESPLOAD_ERRORS_MAX ? n : 6);
    e[i].count++;
    load->status.failed++;
    if (!c->backing_off) {
        c->backing_off = true;
        fc_loop_timer(load->loop, &c->backoff, fc_loop_now_ms(load->loop) + BACKOFF_MS);
    }
}

static void on_backoff_expired(fc_timer *timer, void *ctx)
{
    (void)ctx;
    client *c = FC_CONTAINER_OF(timer, client, backoff);
    c->backing_off = false;
    respload_next(c, fc_monotonic_ns());
}

void respload_unreachable(const node_conn *k, uint64_t key)
{
    fc_respload *load = k->owner->load;
    uint32_t slot = slot_of(key);
    if (load->options.cluster && load->slots[slot] == k->node)
        load->slots[slot] = (uint8_t)((k->node + 1) % load->nodes_count);
}

/* Parse "MOVED 3999 127.0.0.1:6381" or "MOVED 3999 ::1:6381". An empty host means the sender's. Returns false if the
 * reply is malformed or the host is not an IP address. */
static bool parse_moved(const node *sender, fc_slice where, uint32_t *slot, node *target)
{
    char text[128], host[64] = "";
    unsigned port;
    snprintf(text, sizeof text, "%.*s", (int)where.n, where.p);
    char *colon = strrchr(text, ':');
    if (!colon || sscanf(colon + 1, "%u", &port) != 1 || port > UINT16_MAX)
        return false;
    *colon = 0;
    if (sscanf(text, "MOVED %u %63s", slot, host) < 1 || *slot >= FC_CRC16_SLOTS)
        return false;
    *target = *sender;
    struct sockaddr_in *v4 = (struct sockaddr_in *)&target->addr;
    struct sockaddr_in6 *v6 = (struct sockaddr_in6 *)&target->addr;
    if (host[0] && inet_pton(AF_INET, host, &v4->sin_addr) == 1) {
        target->addr.ss_family = AF_INET;
        target->addr_len = sizeof *v4;
    } else if (host[0]) {
        memset(v6, 0, sizeof *v6);
        target->addr.ss_family = AF_INET6;
        target->addr_len = sizeof *v6;
        if (inet_pton(AF_INET6, host, &v6->sin6_addr) != 1)
            return false;
    }
    v4->sin_port = htons((uint16_t)port); /* The port has the same offset in IPv4 and IPv6 addresses. */
    return true;
}

void respload_moved(node_conn *k, request r, fc_slice where)
{
    client *c = k->owner;
    fc_respload *load = c->load;
    node target;
    uint32_t slot;
    int to = -1;
    load->status.redirected++;
    if (load->options.cluster && r.redirects++ < REDIRECTS_MAX &&
        parse_moved(&load->nodes[k->node], where, &slot, &target))
        to = fc_respload_node(load, (const struct sockaddr *)&target.addr, target.addr_len);
    if (to >= 0)
        load->slots[slot] = (uint8_t)to;
    if (to < 0 || !send_to(c, (uint32_t)to, r))
        respload_failed(c, where);
}

int fc_respload_node(fc_respload *load, const struct sockaddr *addr, uint32_t addr_len)
{
    uint32_t i = 0;
    while (i < load->nodes_count &&
           (load->nodes[i].addr_len != addr_len || memcmp(&load->nodes[i].addr, addr, addr_len)))
        i++;
    if (i == FC_RESPLOAD_NODES_MAX || addr_len > sizeof load->nodes[i].addr)
        return -1;
    if (i == load->nodes_count) {
        memcpy(&load->nodes[i].addr, addr, addr_len);
        load->nodes[i].addr_len = addr_len;
        load->nodes_count++;
    }
    return (int)i;
}

void fc_respload_assign_slots(fc_respload *load, uint32_t first_slot, uint32_t last_slot, int node)
{
    for (uint32_t slot = first_slot; slot <= last_slot && slot < FC_CRC16_SLOTS; slot++)
        load->slots[slot] = (uint8_t)node;
}

/* --- running ------------------------------------------------------------------------------------------------------ */

static void start_all(fc_respload *load)
{
    for (uint32_t i = 0; i < load->options.clients; i++)
        respload_next(&load->clients[i], fc_monotonic_ns());
}

static void close_all(fc_respload *load)
{
    load->status.phase = FC_RESPLOAD_DONE;
    for (uint32_t i = 0; i < load->options.clients; i++) {
        client *c = &load->clients[i];
        fc_loop_timer_cancel(load->loop, &c->backoff);
        for (uint32_t j = 0; j < load->nodes_count; j++)
            if (c->conns[j]) {
                c->conns[j]->len = 0;
                respload_conn_close(c->conns[j]);
            }
    }
    fc_loop_run(load->loop, 0, 0); /* Run the pending `closed` callbacks. */
}

static void advance(fc_respload *load, uint64_t now_ns)
{
    const fc_respload_options *o = &load->options;
    fc_respload_status *st = &load->status;
    if (st->phase == FC_RESPLOAD_FILL && (!o->fill || (load->next_key == o->keys && !load->in_flight))) {
        st->begin_ns = now_ns + o->warmup_ns;
        st->end_ns = st->begin_ns + o->duration_ns;
        st->phase = FC_RESPLOAD_WARM;
        start_all(load);
    }
    if (st->phase == FC_RESPLOAD_WARM && now_ns >= st->begin_ns)
        st->phase = FC_RESPLOAD_MEASURE;
    if (st->phase == FC_RESPLOAD_MEASURE && now_ns >= st->end_ns)
        st->phase = FC_RESPLOAD_DRAIN;
    if (st->phase == FC_RESPLOAD_DRAIN && !load->in_flight)
        close_all(load);
}

bool fc_respload_run(fc_respload *load, uint64_t slice_ns)
{
    fc_respload_status *st = &load->status;
    uint64_t now_ns = fc_monotonic_ns(), until = now_ns + slice_ns;
    fc_loop_touch(load->loop);
    if (st->phase == FC_RESPLOAD_FILL && !load->next_key && load->options.fill)
        start_all(load);
    advance(load, now_ns);
    while (st->phase != FC_RESPLOAD_DONE && now_ns < until) {
        uint64_t wake = st->phase == FC_RESPLOAD_MEASURE && st->end_ns < until ? st->end_ns : until;
        uint64_t wait = wake > now_ns ? wake - now_ns : 0;
        fc_loop_run(load->loop, (int)((wait + FC_NS_PER_MS - 1) / FC_NS_PER_MS), LOOP_BUDGET_NS);
        now_ns = fc_monotonic_ns();
        advance(load, now_ns);
    }
    return st->phase == FC_RESPLOAD_DONE;
}

void fc_respload_stop(fc_respload *load)
{
    if (load->status.phase == FC_RESPLOAD_DONE)
        return;
    load->status = fc_respload_status_now(load);
    close_all(load);
}

fc_respload_status fc_respload_status_now(const fc_respload *load)
{
    fc_respload_status st = load->status;
    uint64_t now_ns = fc_monotonic_ns();
    if (st.phase == FC_RESPLOAD_FILL)
        st.begin_ns = st.end_ns = now_ns;
    else if (st.phase != FC_RESPLOAD_DONE && now_ns < st.end_ns)
        st.end_ns = now_ns > st.begin_ns ? now_ns : st.begin_ns;
    return st;
}

/* --- lifecycle --- */

static bool is_valid(const fc_respload_options *o)
{
    return o->clients && o->pipeline && o->pipeline <= FC_RESPLOAD_PIPELINE_MAX && o->reads >= 0 && o->reads <= 1 &&
           o->keys && o->keys <= FC_RESPLOAD_KEYS_MAX && o->value_bytes <= FC_RESPLOAD_VALUE_MAX && o->duration_ns &&
           o->timeout_ns;
}

/* Encode the SET and GET templates, in which only the key's digits change, and copy the set-up commands. */
static bool make_requests(fc_respload *load, const fc_respload_options *o)
{
    static const fc_resp_arg key = {KEY_ZERO, sizeof KEY_ZERO - 1, ""};
    char *value = malloc(o->value_bytes + 1ul);
    if (!value)
        return false;
    memset(value, 'x', o->value_bytes);
    const fc_resp_arg set[] = {{"SET", 3, ""}, key, {value, o->value_bytes, ""}};
    const fc_resp_arg get[] = {{"GET", 3, ""}, key};
    load->set_len = fc_resp_command_size(set, 3);
    load->get_len = fc_resp_command_size(get, 2);
    load->out_cap = load->set_len > OUT_BYTES ? load->set_len : OUT_BYTES;
    load->set = malloc(load->set_len);
    load->get = malloc(load->get_len);
    load->setup_commands = malloc(o->setup_commands.n + 1);
    load->out = malloc(load->out_cap);
    bool allocated = load->set && load->get && load->setup_commands && load->out;
    if (allocated) {
        fc_resp_command_write(load->set, set, 3);
        fc_resp_command_write(load->get, get, 2);
        memcpy(load->setup_commands, o->setup_commands.n ? o->setup_commands.p : "", o->setup_commands.n);
    }
    free(value);
    return allocated;
}

static bool make_clients(fc_respload *load)
{
    const fc_respload_options *o = &load->options;
    load->loop = fc_loop_new(o->clients * (o->pipeline * load->set_len + CLIENT_BYTES));
    load->clients = calloc(o->clients, sizeof *load->clients);
    load->status.read_latency = calloc(fc_hist_cells(FC_RESPLOAD_LATENCY), sizeof(uint64_t));
    load->status.write_latency = calloc(fc_hist_cells(FC_RESPLOAD_LATENCY), sizeof(uint64_t));
    if (!load->loop || !load->clients || !load->status.read_latency || !load->status.write_latency)
        return false;
    for (uint32_t i = 0; i < o->clients; i++) {
        load->clients[i].load = load;
        load->clients[i].backoff.fn = on_backoff_expired;
    }
    return true;
}

fc_respload *fc_respload_new(const fc_respload_options *options)
{
    if (!is_valid(options)) {
        errno = EINVAL;
        return NULL;
    }
    fc_respload *load = calloc(1, sizeof *load);
    if (!load)
        return NULL;
    load->options = *options;
    load->random = options->seed;
    if (!make_requests(load, options) || !make_clients(load)) {
        int saved = errno;
        fc_respload_free(load);
        errno = saved;
        return NULL;
    }
    return load;
}

void fc_respload_free(fc_respload *load)
{
    if (!load)
        return;
    if (load->loop && load->clients)
        fc_respload_stop(load);
    for (uint32_t i = 0; load->clients && i < load->options.clients; i++)
        for (uint32_t j = 0; j < load->nodes_count; j++)
            respload_conn_free(load->clients[i].conns[j]);
    fc_loop_free(load->loop);
    free(load->clients);
    free(load->status.read_latency);
    free(load->status.write_latency);
    free(load->set);
    free(load->get);
    free(load->setup_commands);
    free(load->out);
    free(load);
}

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "client_info.h"
#include "reply.h"

static void format_address(fc_addr address, char to[CLIENT_ADDRESS_MAX])
{
    char ip[FC_ADDR_TEXT_MAX];
    fc_addr_text(&address, ip);
    if (address.is_ip)
        snprintf(to, CLIENT_ADDRESS_MAX, address.is_v4 ? "%s:%u" : "[%s]:%u", ip, address.port);
    else
        snprintf(to, CLIENT_ADDRESS_MAX, "unix:0");
}

void kvs_client_address(const client *c, char to[CLIENT_ADDRESS_MAX]) { format_address(c->peer, to); }

void kvs_client_local_address(const client *c, char to[CLIENT_ADDRESS_MAX])
{
    struct sockaddr_storage address = {0};
    if (!c->conn.dead)
        getsockname(c->conn.io.fd, (struct sockaddr *)&address, &(socklen_t){sizeof address});
    format_address(fc_addr_from((struct sockaddr *)&address), to);
}

/* Collects the letters that CLIENT LIST shows as `flags`, in the order of Redis. */
static client_description describe_flags(const client *c)
{
    client_description d = {.redirect_id = -1};
    if (is_monitor(c))
        d.flags[d.flag_count++] = 'O';
    if (subscription_count(c))
        d.flags[d.flag_count++] = 'P';
    if (c->multi.commands)
        d.flags[d.flag_count++] = 'x';
    if (c->blocked)
        d.flags[d.flag_count++] = 'b';
    RUN_HOOK(describe_client, c, &d);
    if (c->readonly)
        d.flags[d.flag_count++] = 'r';
    if (c->no_evict)
        d.flags[d.flag_count++] = 'e';
    if (c->no_touch)
        d.flags[d.flag_count++] = 'T';
    if (!d.flag_count)
        d.flags[d.flag_count++] = 'N';
    return d;
}

static const char *or_empty(const char *text) { return text ? text : ""; }

/* Writes the client's line of CLIENT LIST, and returns its length. Fields that have no meaning here are constant. */
size_t kvs_client_describe(const client *c, char to[CLIENT_LINE_MAX])
{
    const server *s = c->s;
    char address[CLIENT_ADDRESS_MAX], local[CLIENT_ADDRESS_MAX];
    client_description description = describe_flags(c);
    uint64_t now = fc_loop_now_ms(s->loop);
    kvs_client_address(c, address);
    kvs_client_local_address(c, local);
    unsigned long long age_s = (now - c->info.connected_ms) / 1000;
    unsigned long long idle_s = (now - c->info.last_input_ms) / 1000;
    int queued_count = c->multi.commands ? (int)c->multi.commands->count : -1;
    size_t queued_bytes = c->multi.commands ? batch_bytes(c->multi.commands) : 0;
    size_t total_bytes = kvs_client_bytes() + c->in.cap + c->conn.out.bytes;
    const char *last_command = c->info.last_command ? c->info.last_command->name : "NULL";
    int length = snprintf(
        to, CLIENT_LINE_MAX,
        "id=%llu addr=%s laddr=%s fd=%d name=%.512s age=%llu idle=%llu flags=%s db=%u sub=%u psub=%u ssub=%u "
        "multi=%d qbuf=%zu qbuf-free=0 argv-mem=0 multi-mem=%zu rbs=0 rbp=0 obl=0 oll=%u omem=%zu tot-mem=%zu events=r "
        "cmd=%s user=%s redir=%lld resp=%u lib-name=%.512s lib-ver=%.512s\n",
        (unsigned long long)c->id, address, local, c->conn.io.fd, or_empty(c->info.name), age_s, idle_s,
        description.flags, c->db, c->memberships[CHANNELS].count, c->memberships[PATTERNS].count,
        c->memberships[SHARD_CHANNELS].count, queued_count, c->in.len - c->in_at, queued_bytes, c->conn.out.len,
        c->conn.out.bytes, total_bytes, last_command, c->user->name, (long long)description.redirect_id, c->protocol,
        or_empty(c->info.lib_name), or_empty(c->info.lib_version));
    return (size_t)length < CLIENT_LINE_MAX ? (size_t)length : CLIENT_LINE_MAX - 1;
}

/* Replaces *to with a copy of `word`, or with NULL if it is empty. Only visible ASCII characters are allowed, because
 * spaces separate the fields of CLIENT LIST. Returns false after replying with an error that names `label`. */
bool kvs_client_set_attribute(client *c, char **to, fc_slice word, const char *label)
{
    for (size_t i = 0; i < word.n; i++)
        if (word.p[i] < '!' || word.p[i] > '~') {
            kvs_reply_error(&c->s->out, "ERR %s cannot contain spaces, newlines or special characters.", label);
            return false;
        }
    char *copy = word.n ? strndup(word.p, word.n) : NULL;
    if (word.n && !copy) {
        PUT_ERROR(&c->s->out, "OOM not enough memory to store the client's name or library information");
        return false;
    }
    free(*to);
    *to = copy;
    return true;
}

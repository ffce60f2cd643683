/* internal.h - what the files of the server share.
 *
 * client.c    a connection: bytes in, replies out, and what keeps it from going on
 * ahead.c     the keys of requests to come
 * dispatch.c  a request: whose command is it, and may it run now
 * routing.c   which shard is it about, and which node has it; everywhere.c  commands about all of a node's keys
 * levels.c    how sure a client wants to be of what it writes and reads
 * batch.c     commands that wait for a log together; run.c  carrying them out, now or from the log once more
 * shard.c     keys that are decided about together: to the log, and back
 * log.c       the log of a node that stands alone
 * copy.c      making files with all that a shard has; copy_file.c, copy_load.c  reading them; backup.c  giving them
 * out; unpack.c  turning them into commands for another store replica.c   the log of several nodes: who leads, and what
 * that means for clients; replica_copy.c  copies among them checksum.c  checksums of replicas at a common log index
 * data_dir.c  missing files and torn tails at startup; old_log.c  logs of earlier versions
 * replay.c    offline replay for `fastcore kv repair`
 * wait.c      have other nodes what a client has written?
 * nodes.c     what nodes tell each other besides; groups.c  what the cluster's management asks for
 * available.c keys that can always be written
 * transaction.c, once.c, blocking.c, pubsub.c, slow.c, scripts.c, session.c, cluster.c, info.c, config.c, catalogue.c
 *             the commands the keyspace knows nothing of; users.c, pause.c, memory.c  and some more of them
 * script_*.c  Lua scripts; scripts.h lists these files
 * syntax.c    what commands take; counts.c  how often they were asked for
 * roster.c    names and who stands under each: subscribers of channels, clients that wait for keys
 * clock.c     the time that the node goes by; expiry.c  getting that time into the log; capacity.c  limits on memory
 * and work server.c    beginning and end
 */
#ifndef FC_KV_SERVER_INTERNAL_H
#define FC_KV_SERVER_INTERNAL_H

#include <pthread.h>

#include "client.h"
#include "clock.h"
#include "command_stats.h"
#include "fc/base/crc16.h"
#include "fc/base/hash.h"
#include "fc/kv/args.h"
#include "fc/kv/available.h"
#include "registry.h"
#include "shard.h"

#define KEEP_HOUSE_MS 100u  /* from one look at what needs no command to the next */
#define KV_VERSION "7.0.15" /* of the Redis whose commands these are: suites of clients go by it */

/* --- routing.c ---------------------------------------------------------------------------------------------------- */

/* A group of slots, as the cluster's management has placed it. */
typedef struct slot_group {
    uint16_t first, last;
    uint8_t holders_count; /* 0: there is no such group */
    uint64_t holders[FC_KV_HOLDERS_MAX];
    uint64_t leader, term; /* as he has said it; 0: nobody has */
} slot_group;

typedef struct route {
    uint32_t slot;   /* NO_SLOT: it has no key */
    shard *to;       /* NULL: not here */
    const char *why; /* it cannot be: the error */
} route;

/* Of all keys: NO_SLOT, there are none, or the command will say what is wrong with them. False: they are of several. */
bool slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot);
route route_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* The shard of a slot; NULL: another node's. */
shard *shard_of_slot(const server *s, uint32_t slot);
static inline shard *shard_of_key(const server *s, fc_slice key);
/* One whose clients are served here, for what needs any; NULL: there is none. */
shard *shard_any(const server *s);
/* Of a batch's command, or the first in a transaction that has a key. */
uint32_t slot_of_batch(server *s, const batch *b, const item *it);

typedef enum source {
    FROM_HERE,   /* at once */
    FROM_LOG,    /* once it has been decided, or confirmed */
    FROM_LATER,  /* it is not known yet */
    FROM_OTHERS, /* not by this node */
} source;

/* From where is a command answered that is about this shard? */
source source_among_nodes(client *c, const shard *sh, bool writes, fc_kv_read read);
static inline source source_of(client *c, const shard *sh, bool writes, fc_kv_read read);
/* The error that sends a client to where the slot is. Good until the next. */
const char *route_elsewhere(server *s, uint32_t slot);
/* Who leads a group, as far as this node knows; 0: nobody. */
uint64_t leader_of(const server *s, uint32_t number);

/* --- levels.c ----------------------------------------------------------------------------------------------------- */

typedef struct levels {
    fc_kv_read read;
    fc_kv_write write;
} levels;

/* What this connection wants for a key; p NULL: for any. */
levels levels_of(const client *c, fc_slice key);
/* Returns the strictest of `l` and the levels of all keys of a command. */
levels levels_raised(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Does this node have what its client was told by others? */
source session_source(client *c, const shard *sh);

/* --- everywhere.c ------------------------------------------------------------------------------------------------- */

/* A command about all keys, among several nodes: of those that this one serves. False: it has to wait. */
bool run_everywhere(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* A part of one has its answer, which `out` has from there on. True: it was the last, and stands for all. */
bool part_answered(client *c, size_t from);

/* --- nodes.c ------------------------------------------------------------------------------------------------------ */

/* A node that is known, this one among them. */
typedef struct node_view {
    uint64_t id;
    char name[41];
    const char *host; /* NULL: where one has asked */
    uint16_t port;    /* for clients; 0: not known yet */
    bool me, up;
    uint32_t leads, holds; /* groups of slots */
} node_view;

/* Where another node's clients go. */
typedef struct known_node {
    uint64_t id;
    uint16_t port;
    char host[FC_KV_HOST_MAX];
    peer_clock clock;
} known_node;

#define NODES_KNOWN 128u

/* All of them, this one first. How many; good until the next. */
uint32_t nodes_view(server *s, const node_view **all);
const known_node *node_known(const server *s, uint64_t id);
void nodes_forget(server *s, uint64_t id);
void nodes_tick(server *s);
/* What this node leads has changed: tell the others, at the end of the turn. */
void nodes_tell_soon(server *s);
void on_tell(fc_loop *loop, fc_task *task);
void nodes_told(void *owner, uint64_t from, fc_slice text);

typedef enum node_text { /* what a text begins with */
                         NODE_ADDRESS = 1,
                         NODE_MESSAGE,
                         NODE_SHARD_MESSAGE,
                         NODE_LEADS,
                         NODE_MANAGEMENT,
                         NODE_AVAILABLE,
                         NODE_CLOCK,
} node_text;
/* to: 0, all that are connected. */
void nodes_say(server *s, node_text what, uint64_t to, fc_slice text);
/* To subscribers of the others. */
void nodes_publish(server *s, bool shard, fc_slice channel, fc_slice text);
uint32_t pubsub_publish_shard(server *s, fc_slice channel, fc_slice text);

/* --- available.c -------------------------------------------------------------------------------------------------- */

typedef struct available available;

int available_open(server *s, fc_kv_trouble *trouble);
bool available_is_full(const server *s);
int available_start(server *s);
/* Everybody has his answer. 0 or the disk's error. */
int available_stop(server *s);
void available_free(server *s);
/* Does nobody wait for an answer? */
bool available_quiet(const server *s);
/* NULL: there are none, or not any more. */
fc_available *available_keys(const server *s);
fc_available_stats available_stats(const server *s);
/* Is a request about such keys? command: NULL, the server has none of this name. REQUIRES: s->available. */
bool is_available(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* False: it has to wait. */
bool run_available(client *c, const fc_slice *args, uint32_t argc);
void available_told(server *s, uint64_t from, fc_slice text);

/* --- prefixes.c --------------------------------------------------------------------------------------------------- */

/* Return the error for a request with a key under a refused prefix, or NULL. `command` is NULL if it is unknown. */
const char *find_prefix_refusal(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);

/* --- data_dir.c --------------------------------------------------------------------------------------------------- */

#define REPAIR_ADVICE "put the original file back if you have it" /* The service adds the repair command. */

bool data_dir_has(fc_disk *disk, const char *name);
/* Describe a failure of fc_wal_open in `trouble`, or log the torn tail that it cut off. */
void data_dir_report_log(int error, const fc_wal_report *report, fc_kv_trouble *trouble);
void data_dir_report_torn_tail(const char *directory, const fc_wal_report *report);
/* Record that a group has a snapshot. REQUIRES: the snapshot's name is synced. */
void data_dir_expect_snapshot(fc_disk *disk, uint32_t number);
void data_dir_remove_snapshots(fc_disk *disk, uint32_t number);
/* Fail if a group had a snapshot and none was found. */
int data_dir_check_snapshot(fc_disk *disk, uint32_t number, bool found, fc_kv_trouble *trouble);
/* Fail if there was a store of leaderless keys and its directory is missing or empty. */
int data_dir_check_available(fc_disk *disk, fc_kv_trouble *trouble);
void data_dir_expect_available(fc_disk *disk);

/* --- old_log.c ---------------------------------------------------------------------------------------------------- */

/* Fail, without changing the directory, if an earlier version has left a script in the log. */
int old_log_check(fc_disk *disk, fc_kv_trouble *trouble);

/* --- wait.c ------------------------------------------------------------------------------------------------------- */

/* Replies with the number of other nodes that have the client's writes, or with an error if that is unknown. */
void put_wait_reply(client *c);
/* Whether WAIT with these arguments must block. */
bool replicas_lag(client *c, const fc_slice *args);
void replicas_waited(client *c); /* it is over */
static inline uint64_t group_bit(const shard *sh) { return UINT64_C(1) << sh->number % 64; }
/* Makes the next WAIT fail for each client that wrote to this group, because only a leader can count replicas. */
void wait_leadership_lost(const shard *sh);

/* --- groups.c ----------------------------------------------------------------------------------------------------- */

void document_changed(server *s);

/* --- ahead.c ------------------------------------------------------------------------------------------------------ */

/* Has the keys of some requests from p on fetched. How many bytes those have. */
size_t look_ahead(const server *s, const char *p, size_t n);
/* The same with commands of an entry. The byte behind them. */
const char *look_ahead_entry(const shard *sh, const char *p, const char *end);

/* --- syntax.c ----------------------------------------------------------------------------------------------------- */

/* An array of what fc_command.syntax says, as COMMAND DOCS has it. */
void put_arguments(fc_resp_out *out, fc_slice syntax);

/* --- dispatch.c --------------------------------------------------------------------------------------------------- */

/* A command the keyspace knows nothing of. It adds one reply to s->out, or none. */
typedef struct own_command {
    fc_command c;
    void (*run)(client *c, const fc_slice *args, uint32_t argc);
    bool (*waits)(client *c, const fc_slice *args); /* has it to? Asked again until it has not. NULL: never */
    uint8_t flags;
    const char *forms; /* of its sub-commands, a line each, which HELP answers; NULL: it has none */
} own_command;

enum {                     /* own_command.flags */
       OWN_ANYBODY = 1,    /* before AUTH */
       OWN_NOT_QUEUED = 2, /* does its work inside MULTI as well */
       OWN_SUBSCRIBED = 4, /* may be said by subscribers in protocol 2 */
       OWN_IN_ORDER = 16,  /* needs no wait for writes before it: it runs in its place among them */
};

extern const own_command session_commands[], transaction_commands[], pubsub_commands[], catalogue_commands[],
    config_commands[], operating_commands[], slow_commands[], cluster_commands[], script_commands[], level_commands[],
    user_commands[], backup_commands[];
/* Of commands of the keyspace, what is said without a key. */
extern const own_command keyless_commands[];
const own_command *keyless_of(const fc_command *c); /* NULL: none */

const fc_command *command_find(fc_slice name);
static inline bool has_arity(const fc_command *c, uint32_t argc)
{
    return c->arity >= 0 ? argc == (uint32_t)c->arity : argc >= (uint32_t)-c->arity;
}
/* All of them, the keyspace's first. How many. */
uint32_t commands_all(const fc_command **to, uint32_t room);
static inline const own_command *own_of(const fc_command *c)
{
    return !c || c->run ? NULL : FC_CONTAINER_OF(c, own_command, c);
}
/* The request that was parsed last. False: it has to wait, and was not touched. */
bool handle_request(client *c);
/* To the shard's log with it; false: there is no room yet, or no memory. */
bool gather(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc,
            fc_kv_write write);
/* A monotonic clock that is cheap to read and advances in steps of a few milliseconds. */
uint64_t coarse_ns(void);
/* Commands that take long: from here to the next question. */
void slow_begin(server *s);
/* Has it been slow? */
bool slow_look(server *s, const fc_command *command, uint64_t *took_us);
/* Room for the arguments of a request. NULL: no memory. */
fc_slice *args_room(server *s, uint32_t argc);

/* As fc_keyspace_run, and ONCE. Adds the reply to s->out. */
int run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call);

/* --- info.c, counts.c, memory.c ----------------------------------------------------------------------------------- */

typedef struct text { /* what does not fit is left out */
    char p[65536];
    size_t n;
} text;
void text_say(text *t, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* The error that `out` has from there on was its answer; refused: it has not run. command: NULL, there is none. */
void count_error(server *s, const fc_command *command, size_t from, bool refused);
void say_commandstats(server *s, text *t);
void say_errorstats(server *s, text *t);

typedef struct memory_use { /* bytes */
    uint64_t used, peak, resident, system;
    double ratio; /* resident / used */
} memory_use;
memory_use memory_use_of(server *s);

/* --- capacity.c --------------------------------------------------------------------------------------------------- */

/* Return the bytes that keys may use, given the machine's memory, the cgroup and the resource limits. */
uint64_t memory_capacity(void);
/* Return the limits for writes that this node admits to the shard now. */
fc_memory_limits shard_memory_limits(const shard *sh);
/* Return the limits for the commands within a transaction, which should rarely fail halfway. */
fc_memory_limits transaction_memory_limits(fc_memory_limits limits);

/* Account for the work of a write. False: it must wait until earlier writes have been applied. */
bool admit_cost(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Return whether a transaction needs so much work that it would stall every replica and restart. */
bool is_transaction_too_costly(shard *sh, const batch *commands);

/* --- catalogue.c, pause.c ----------------------------------------------------------------------------------------- */

/* Categories of commands, as ACL CAT has them; and what is in one. False: there is none of this name. */
void categories_put(fc_resp_out *out);
bool category_put(fc_resp_out *out, fc_slice name);

/* CLIENT PAUSE: has it to wait? REQUIRES: paused_until_ms. */
bool is_paused(server *s, const fc_command *command);
void client_pause(client *c, const fc_slice *args, uint32_t argc);
void client_unpause(client *c);

/* --- scripts.c, script_batch.c ------------------------------------------------------------------------------------ */

typedef struct scripts scripts;

extern const fc_command eval_command, evalsha_command, eval_ro_command, evalsha_ro_command;
/* Runs a batch with scripts, and fills `output` with their results. shard_scripts_ran follows, from inside this call or
 * later. Returns false if there is no memory. REQUIRES: all of the shard's entries are applied, and !s->scripting. */
bool scripts_start(shard *sh, const batch *input, batch *output);
/* Discards the shard's running scripts and their output, if there are any. */
void scripts_cancel(shard *sh);
/* Must this command wait for the running script? */
bool script_blocks(const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns the error for such a command, or NULL while it should still wait. REQUIRES: s->scripting. */
const char *script_busy_error(const server *s);
void scripts_free(scripts *x);

/* --- once.c ------------------------------------------------------------------------------------------------------- */

extern const fc_command once_command;
static inline bool may_be_costly(const fc_command *c) { return (c->flags & FC_COMMAND_COSTLY) || c == &once_command; }
/* As fc_command_keys, also of a command within ONCE. */
int command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t room);
/* It has a key at first_key, or none if that is 0; never elsewhere. */
static inline bool has_one_place(const fc_command *c)
{
    return c->first_key == c->last_key && !c->count_at && !c->key_behind && !c->keys_behind && c != &once_command;
}
const char *once_wrong(const server *s, const fc_slice *args, uint32_t argc); /* The error, or NULL if valid. */
void once_run(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call);

#define ONCE_INNER 3u /* the position of the wrapped command among the arguments */
#define ONCE_PREFIX "fastcore:once:"
#define ONCE_TOKEN_MAX 512u

/* The SET command that stores a reply under its token. */
typedef struct once_record {
    char key[sizeof ONCE_PREFIX + ONCE_TOKEN_MAX];
    fc_slice args[5];
} once_record;

void once_record_reply(once_record *record, const fc_slice *args, fc_slice reply);
/* Replies with what is stored under the token. Returns false if nothing is. */
bool once_put_stored_reply(shard *sh, const fc_slice *args, uint64_t now_ms);

static inline bool needs_interpreter(const fc_command *c, const fc_slice *args)
{
    if (FC_UNLIKELY(c == &once_command))
        c = command_find(args[ONCE_INNER]);
    return c && (c->flags & FC_COMMAND_SCRIPT);
}

/* --- backup.c ----------------------------------------------------------------------------------------------------- */

void backup_end(client *c);
/* Whether a snapshot has failed since the client asked for one. It is retried, but the client must not wait for that.
 */
bool copies_failed_for(const client *c);

/* --- transaction.c, blocking.c, pubsub.c, slow.c ------------------------------------------------------------------ */

/* Adds a command to the transaction under way, and answers. True. */
bool transaction_queue(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
void transaction_end(client *c);
void watches_end(client *c);
/* Have keys changed since? Of the form batch_add_transaction puts into entries. */
bool watches_hold(shard *sh, const char **p, const char *end, uint64_t now_ms);

/* Its command had nothing to give: wait for its keys. */
void block_client(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc);
/* Are all its keys missing? Then it cannot change anything, and needs no log. */
bool keys_missing(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* A retry's outcome. */
void blocked_answered(client *c, bool served);
/* It does not wait any more, and is answered; error: NULL as when its time is over. */
void unblock_client(client *c, const char *error);
void unblock_all(const shard *sh, const char *error);
void waiting_end(client *c);
/* Keys of this command, which was gathered just now, may have something then: who waits for them is asked right behind
 * it, so that he need not wait for another entry. */
void ask_waiting(server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
void on_key_ready(void *owner, fc_slice key);
void answer_nothing(fc_resp_out *out);

uint32_t subscriptions(const client *c);
/* How many heard it. */
uint32_t pubsub_publish(server *s, fc_slice channel, fc_slice text);
/* The number that pubsub_publish or pubsub_publish_shard would return. */
uint32_t pubsub_count_receivers(server *s, bool sharded, fc_slice channel);
void subscriptions_end(client *c);

typedef struct slow_entry {
    uint64_t id, at_s, took_us;
    fc_grow args; /* as args_pack has them */
    uint32_t count;
    fc_addr peer;
    char name[64];
} slow_entry;
void slow_note(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us);
void slow_clear(server *s);
void server_reset_stats(server *s); /* CONFIG RESETSTAT */

/* A signal is the process's affair, and its main thread hears it. 0 or -errno. */
int run_thread(pthread_t *thread, void *(*run)(void *), void *arg);

/* --- the server --------------------------------------------------------------------------------------------------- */

typedef struct listener {
    struct listener *next;
    fc_io io;
    server *s;
    fc_securer *securer; /* NULL: its clients speak plainly */
    fc_timer retry;
    fc_task gone;
} listener;

struct fc_kvserver {
    fc_loop *loop;
    fc_disk *disk;
    fc_kv_settings settings;
    fc_kv_stats stats;
    uint64_t started_ms; /* loop time */
    char node[41];
    char replication_id[41]; /* Of a standalone node. New at every start, because the data may have been rolled back. */

    listener *listeners;
    client *clients, *last_client;
    client *current; /* whose command runs */
    client *held_first;
    uint64_t next_id;

    char *in;        /* what was read, if its client has nothing that waits */
    fc_resp_out out; /* replies of the command that runs, until they are delivered */
    fc_slice *args;
    uint32_t args_max;

    roster rosters[ROSTERS];
    fc_hash_key hash_key;

    const fc_command *get;
    shard *scripting;   /* The shard in which a script is running or suspended, or NULL. */
    uint64_t coarse_ns; /* of the kernel's tick, when the last command ended */

    shard *alone;                    /* all keys, of a node that stands alone; NULL: it does not */
    shard *shards[FC_KV_GROUPS_MAX]; /* by their numbers */
    uint32_t shards_end;             /* behind the last */
    batch *spares;                   /* empty ones, for the next turns */
    uint32_t spares_count;
    uint64_t waiting_bytes; /* of all batches */
    uint32_t flight_bytes;  /* that may wait; clients that want to write more are held until half of it is through */
    fc_wal *wal;            /* of a node that stands alone */
    fc_raft_host *host;     /* of one that does not: */
    slot_group *groups;     /* FC_KV_GROUPS_MAX of them */
    uint16_t *group_of;     /* each slot; 0: it is not placed */
    known_node known[NODES_KNOWN];
    node_view seen[NODES_KNOWN + 1];
    fc_grow told; /* for others */
    fc_task tell;
    uint64_t told_ms;     /* when others were told where clients find us */
    uint32_t told_count;  /* how many were there */
    uint64_t draining_ms; /* since when */
    bool stopped;
    char why[FC_KV_HOST_MAX + 64];

    bool over_memory;       /* of several shards together */
    uint32_t copy_failures; /* Snapshots that could not be written. */
    bool wrong_cluster;     /* fc_kvserver_set_wrong_cluster */
    uint32_t refused_count;
    fc_kv_prefix *refused;  /* fc_kvserver_set_prefixes */
    uint64_t full_until_ms; /* of the loop: the disk has no room */
    node_clock clock;
    uint64_t memory_capacity; /* bytes that keys may use before the process risks running out of memory */
    uint64_t chance;

    copying *copying;       /* one at a time */
    uint32_t copied_next;   /* the shard whose turn it is */
    uint64_t copied_ms;     /* loop time of the start, or of the last snapshot */
    uint64_t copy_after_ms; /* by the monotonic clock: the last one has failed */
    fc_timer housekeeping;
    fc_timer checksum_timer;
    uint64_t commands_before, commands_a_second;
    counts counts;
    uint64_t bytes_peak;      /* of all keys */
    uint64_t paused_until_ms; /* 0: it is not */
    bool paused_all;          /* and not writes alone */

    scripts *scripts;     /* NULL until there is one */
    available *available; /* NULL: no prefix is */

    slow_entry *slow; /* a ring */
    uint32_t slow_next, slow_count;
    uint64_t slow_id;
};

/* Returns a server without shards or a log, or NULL if memory is exhausted. */
server *server_new(fc_disk *disk, const fc_kv_settings *settings);

/* What a command has answered may be an error. */
static inline void count_answer(server *s, const fc_command *command, size_t from)
{
    if (s->out.n > from && FC_UNLIKELY(s->out.p[from] == FC_RESP_ERROR))
        count_error(s, command, from, false);
}

static inline shard *shard_of_key(const server *s, fc_slice key)
{
    return FC_LIKELY(s->alone != NULL) ? s->alone : shard_of_slot(s, fc_crc16_slot(key.p, key.n));
}

static inline source source_of(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    if (FC_UNLIKELY(c->s->host != NULL))
        return source_among_nodes(c, sh, writes, read);
    return writes && sh->log ? FROM_LOG : FROM_HERE;
}

/* The next shard from a number on; NULL: there is none. */
static inline shard *shard_next(const server *s, uint32_t number)
{
    while (number < s->shards_end && !s->shards[number])
        number++;
    return number < s->shards_end ? s->shards[number] : NULL;
}
#define FOR_SHARDS(s, sh) for (shard *sh = shard_next(s, 0); sh; sh = shard_next(s, sh->number + 1))

/* Return whether the log has recently refused an entry for lack of space. */
static inline bool is_disk_full(const server *s)
{
    return FC_UNLIKELY(s->full_until_ms) && fc_loop_now_ms(s->loop) < s->full_until_ms;
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

#define PUT_RAW(out, literal) fc_resp_put_raw((out), (literal), sizeof(literal) - 1)
#define PUT_ERROR(out, literal) fc_resp_put_error((out), (literal), sizeof(literal) - 1)
#define PUT_OK(out) PUT_RAW((out), "+OK\r\n")
#define PUT_TEXT(out, literal) fc_resp_put_blob((out), (literal), sizeof(literal) - 1)

/* Does `out` start with an OOM error? */
static inline bool is_oom_error(const fc_resp_out *out) { return out->n >= 4 && memcmp(out->p, "-OOM", 4) == 0; }
void answer_error(fc_resp_out *out, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* None of the command's forms was said. */
void answer_no_such_form(client *c, const fc_slice *args);
void answer_text(fc_resp_out *out, const char *text);
static inline bool arg_is(fc_slice text, const char *word) { return fc_arg_is(text, word); }
static inline bool arg_number(fc_slice text, int64_t *v) { return fc_arg_number(text, v); }

#endif

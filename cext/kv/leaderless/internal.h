/* internal.h - what the files of available keyspaces share.
 *
 * available.c   beginning, end, time
 * placement.c   which nodes have which part, and what becomes of parts that move
 * data.c        states on the disk, and the trees that tell them apart
 * durable.c     what waits for the disk
 * message.c     what nodes tell each other, as bytes
 * command.c     a client's command: from asking those who have the key to the answer
 * forward.c     one for a key that is elsewhere
 * several.c     one about several keys
 * verb.c, verb_*.c    what commands do to a value
 * hand_off.c    hints for who was away
 * compare.c     finding what differs between two nodes
 * listing.c     which keys there are
 */
#ifndef FC_KV_LEADERLESS_INTERNAL_H
#define FC_KV_LEADERLESS_INTERNAL_H

#include <errno.h>

#include "fc/kv/args.h"
#include "fc/kv/available.h"
#include "fc/kv/hashtree.h"
#include "fc/kv/hints.h"
#include "fc/kv/hlc.h"
#include "fc/kv/horizon.h"
#include "fc/proto/resp.h"
#include "fc/storage/store.h"

#define PARTS FC_AVAILABLE_PARTS
#define LEVELS 3u /* of a part's tree: 4,096 leaves, 35 KB */

typedef fc_available available;
typedef struct space space;
typedef struct part part;
typedef struct command command;

/* --- placement.c -------------------------------------------------------------------------------------------------- */

/* Another node that a part is compared with. */
typedef struct partner {
    uint64_t id;
    uint64_t compare_ms; /* when next */
    uint64_t wall_ms;    /* its wall clock at the last comparison; 0 if there has been none since this node started */
    bool met;            /* has been compared with; of a part that is given away: has taken it */
} partner;

struct part {
    space *of;
    uint32_t number;
    uint32_t holders_count;
    uint64_t holders[FC_QUORUM_REPLICAS]; /* in the order that was drawn */
    bool holds;                           /* this node is one of them */
    bool joined;                          /* and has what the others had when it came */
    uint32_t partners_count;
    partner partners[FC_HORIZON_PEERS];
    fc_horizon horizon;
    uint64_t saved_horizon; /* what the disk has of it */
    fc_hash_tree *tree;     /* NULL: nothing of it is here */
    uint64_t keys;
};

struct space {
    const fc_available_space *settings;
    uint32_t id;             /* in the store */
    uint32_t name;           /* among nodes: follows from its settings */
    uint32_t alternate_name; /* The name on nodes that use the alternate secret. */
    bool refused;            /* fc_available_adjust */
    fc_grow swept;           /* the next entry to be looked at for whether it can be forgotten; empty: the first */
    part parts[PARTS];
};

part *part_of(space *of, fc_slice key);
partner *partner_of(part *p, uint64_t id);
bool holder_of(const part *p, uint64_t id);
bool is_connected(const available *a, uint64_t id);
/* How many answers a read or write needs. */
uint32_t quorum_of(const part *p, bool writes);
/* Compared to the end, and what came of it is on the disk. gives: he has no more to do with it. */
void partner_met(available *a, part *p, uint64_t id, bool gives);
void placement_turn(available *a);
void hear_offer(available *a, uint64_t from, fc_slice text);
void hear_taken(available *a, uint64_t from, fc_slice text);
/* What is kept of a part beside its keys. */
void part_write(fc_batch *b, const part *p);
bool part_read(part *p, fc_slice text);

/* --- data.c ------------------------------------------------------------------------------------------------------- */

int data_open(available *a, fc_available_trouble *trouble);
/* Adds the state to `out`; nothing: no such key. 0 or an error. */
int data_get(available *a, part *p, fc_slice key, fc_grow *out);
/* 1 it has changed, 0 not, or an error: then nothing has. */
int data_merge(available *a, part *p, fc_slice key, fc_crdt_side theirs);
/* All that is here of it. */
int data_drop(available *a, part *p);
/* Saves what part_write says. */
int data_save_part(available *a, part *p);
/* Advances `durable_time` in the background, at most twice per anti-entropy round. */
void data_save_clock(available *a);
/* Forgets tombstones, and values whose time is over, when the horizon allows it. */
void data_sweep(available *a);

/* Keys of a leaf and their states, in order. */
typedef struct leaf_scan {
    fc_scan *scan;
    bool begun;
    fc_slice key, state; /* until the next */
} leaf_scan;
/* after: only keys behind this one; n = 0: all. 0 or an error. */
int leaf_open(available *a, part *p, uint32_t leaf, fc_slice after, leaf_scan *out);
/* The same, on through all later leaves. */
int part_open(available *a, part *p, fc_slice after, leaf_scan *out);
/* 1, 0 at the end, or an error. */
int leaf_next(leaf_scan *l);
void leaf_close(leaf_scan *l);

/* --- durable.c ---------------------------------------------------------------------------------------------------- */

typedef struct wait wait;
struct wait {
    wait *next;
    fc_wal_pos pos;
    void (*done)(available *a, const wait *w);
    part *part;
    uint64_t node, id, time, low;
    bool gives;
};

/* Calls done in a later turn, when all that was written so far is durable. Without memory it never does: whoever waits
 * has a deadline. */
void when_durable(available *a, wait w);
void durable_turn(available *a);

/* --- message.c ---------------------------------------------------------------------------------------------------- */

typedef enum message_kind {
    ASK = 1, /* id, place, key: what do you know of it? */
    STATE,   /* id, whether it counts, horizon, state */
    MERGE,   /* id, place, key, delta; id 0: no answer is wished for */
    MERGED,  /* id */
    FORWARD, /* id, protocol, arguments */
    REPLY,   /* id, whether it was done, reply */
    COMPARE, /* id, place, level, node */
    NUMBERS, /* id, gives, time, low, wall clock, numbers */
    LEAF,    /* id, place, leaf, key after which to begin */
    KEYS,    /* id, whether there are more, horizon, keys with their states */
    OFFER,   /* place: compare it with me */
    TAKEN,   /* place */
    MESSAGES,
} message_kind;

#define MESSAGE_KEPT 65536u /* bytes of its buffer */

/* Begins one in a->message; the calls below add to it, and message_send sends it if there was room for all. */
void message_begin(available *a, message_kind kind);
void say_number(available *a, uint64_t v);
void say_bytes(available *a, fc_slice bytes);
void say_place(available *a, const part *p);
void message_send(available *a, uint64_t to);

/* Take what is at the front of `text`. After what is not there, everything is 0, and text->p NULL. */
uint64_t take_number(fc_slice *text);
fc_slice take_bytes(fc_slice *text);
part *take_place(available *a, fc_slice *text);
/* Like take_place, but return NULL if the sender uses the alternate secret. Its trees have keys in other leaves, so a
 * comparison would take them for deleted. */
part *take_comparable_place(available *a, fc_slice *text);
static inline bool is_whole(const fc_slice *text) { return text->p && text->n == 0; }
/* fc_crdt_check with what is known here; counts what makes no sense. */
bool is_believed(available *a, const part *p, fc_slice state);

/* --- command.c ---------------------------------------------------------------------------------------------------- */

typedef enum phase { EARLY, FORWARDED, READS, WRITES } phase;

typedef struct verb verb;

struct command {
    command *older, *newer; /* all have the same time to end */
    uint64_t id;
    uint64_t until_ms;
    phase phase;
    uint8_t protocol;
    bool from_other; /* it has been sent on once */
    const verb *verb;
    part *part;
    fc_available_answered answered; /* NULL: that has been done */
    bool answering;                 /* just now: who is told may ask for the next from inside */
    void *who;
    uint64_t tried;   /* FORWARDED: a bit for each holder */
    uint32_t yes, no; /* READS, WRITES: the same */
    fc_grow states[FC_QUORUM_REPLICAS];
    uint64_t horizons[FC_QUORUM_REPLICAS];
    fc_grow delta;
    fc_resp_out reply;
    uint32_t argc;
    fc_slice args[]; /* their bytes are behind them */
};

void command_begin(available *a, part *p, const verb *v, const fc_slice *args, uint32_t argc, uint8_t protocol,
                   bool from_other, fc_available_answered answered, void *who);
command *command_of(available *a, uint64_t id);
/* The client has his answer; the command stays for those who have not confirmed it. */
void command_answer(available *a, command *c, fc_slice reply);
void command_fail(available *a, command *c, const char *why);
void command_end(available *a, command *c);
void commands_turn(available *a);
void hear_ask(available *a, uint64_t from, fc_slice text);
void hear_state(available *a, uint64_t from, fc_slice text);
void hear_merge(available *a, uint64_t from, fc_slice text);
void hear_merged(available *a, uint64_t from, fc_slice text);

/* --- forward.c ---------------------------------------------------------------------------------------------------- */

/* To the next of those who have the key, if one is left. */
void forward(available *a, command *c);
void hear_forward(available *a, uint64_t from, fc_slice text);
void hear_reply(available *a, uint64_t from, fc_slice text);
/* A command that another node has sent, and that cannot be carried out here. */
#define NOT_HERE "-ELSEWHERE\r\n"

/* --- verb.c, verb_*.c --------------------------------------------------------------------------------------------- */

/* A command at work on the value as this node knows it by now. */
typedef struct act {
    available *a;
    const fc_available_space *space;
    const fc_slice *args;
    uint32_t argc;
    fc_slice mine;
    fc_resp_out *out; /* takes one reply */
    fc_grow *delta;   /* what is to change */
} act;

enum { /* verb.kinds */
       REGISTER = 1 << FC_CRDT_REGISTER,
       SIBLINGS = 1 << FC_CRDT_SIBLINGS,
       SET = 1 << FC_CRDT_SET,
       COUNTER = 1 << FC_CRDT_COUNTER,
       ALL_KINDS = REGISTER | SIBLINGS | SET | COUNTER
};

enum { /* verb.flags */
       WRITES_IT = 1,
       SUMS = 2,    /* takes several keys; the answer is the sum of theirs */
       GATHERS = 4, /* takes several keys; the answer has that of GET for each */
};

struct verb {
    const char *name; /* in capitals */
    uint8_t kinds;
    uint8_t flags;
    int8_t arity; /* with the name; negative: at least so many */
    void (*run)(act *t);
};

/* Each ends with one that has no name. */
extern const verb key_verbs[], register_verbs[], siblings_verbs[], set_verbs[], counter_verbs[];

/* A command about one key, from a client or from another node. */
void command_one(available *a, const fc_slice *args, uint32_t argc, uint8_t protocol, bool from_other,
                 fc_available_answered answered, void *who);
/* The next `count` times of this actor. */
fc_stamp take_stamp(act *t, uint32_t count);
/* In place of a reply, when making the delta gave an error of fc/kv/crdt.h. True: it did. */
bool has_failed(act *t, int error);
#define PUT_ERROR(out, literal) fc_resp_put_error((out), (literal), sizeof(literal) - 1)
#define PUT_OK(out) fc_resp_put_simple((out), "OK", 2)

/* --- several.c ---------------------------------------------------------------------------------------------------- */

void several_begin(available *a, const verb *v, const fc_slice *args, uint32_t argc, uint8_t protocol,
                   fc_available_answered answered, void *who);

/* --- hand_off.c --------------------------------------------------------------------------------------------------- */

#define HINTS_SENT 64u /* to a node, that it has not confirmed */

typedef struct hint_sent {
    fc_hint *hint;
    uint64_t id, until_ms;
} hint_sent;

typedef struct node {
    uint64_t id;
    bool connected, leaves;
    fc_hints *hints; /* NULL: there were none */
    hint_sent sent[HINTS_SENT];
    uint32_t sent_count;
} node;

void hint_for(available *a, uint64_t id, const part *p, fc_slice key, fc_slice delta);
void hand_off_turn(available *a);
/* Did the number belong to a hint? */
bool hint_merged(available *a, uint64_t from, uint64_t id);
void node_end(node *n);

/* --- compare.c ---------------------------------------------------------------------------------------------------- */

#define COMPARISONS 16u /* at a time */

typedef struct comparison {
    uint64_t id; /* 0: none */
    uint64_t until_ms;
    part *part;
    uint64_t with;
    uint64_t time, low; /* his, when it began */
    bool gives;
    uint32_t level; /* of the node asked about; LEVELS: a leaf */
    uint32_t node[LEVELS + 1];
    uint32_t differ[LEVELS]; /* children of node[level] that are still to be looked at */
    fc_grow after;           /* the leaf has been dealt with up to this key */
} comparison;

void compare_turn(available *a);
void hear_compare(available *a, uint64_t from, fc_slice text);
void hear_numbers(available *a, uint64_t from, fc_slice text);
void hear_leaf(available *a, uint64_t from, fc_slice text);
void hear_keys(available *a, uint64_t from, fc_slice text);

/* --- all of it ---------------------------------------------------------------------------------------------------- */

struct fc_available {
    fc_available_options options;
    fc_store *store;
    fc_wal_pos written;
    space *spaces;
    uint64_t actor;
    fc_hlc clock;
    uint64_t durable_time;  /* The clock restarts no earlier than this. */
    uint64_t clock_save_ms; /* when the clock may be saved again */
    uint64_t now_ms, wall_ms, ready_ms;
    uint64_t wall_checked_ms; /* when the owner has had time to compare wall_ms with a peer's clock; 0: not yet known */
    uint64_t last_id;
    node nodes[FC_AVAILABLE_NODES];
    uint32_t nodes_count;
    command **commands; /* by the number's lowest bits; twice as many as may be under way */
    command *oldest, *newest;
    command *early; /* the oldest that waits for ready_ms */
    uint32_t commands_count;
    wait *waits, **waits_end;
    comparison comparisons[COMPARISONS];
    uint32_t next_compared; /* the partition, counted across all spaces, that gets the next free comparison */
    uint64_t upkeep_ms, offer_ms, sweep_ms;
    fc_grow message, place;
    bool message_whole;
    fc_available_stats stats;
};

node *node_of(const available *a, uint64_t id);
static inline fc_slice slice_of(const fc_grow *g) { return (fc_slice){g->p, g->len}; }
static inline uint64_t latest_time(const available *a) { return fc_hlc_latest(&a->clock, a->wall_ms); }

#endif

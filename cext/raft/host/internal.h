/* internal.h - what the files of a host share.
 *
 * host.c       life, the turn, and the time
 * group.c      one group: what is decided, who leads, reads
 * journal.c    groups' saves in the shared log, and where it can be cut; record.c  their bytes;
 * recover.c    what the log had at the start
 * health.c     a disk that stalls, fills up or fails
 * peer.c       other nodes: connecting, what waits for them; link.c  one connection; handshake.c  who is there
 * frame.c      what connections carry
 * copy_out.c, copy_in.c    a group's copy on its way; astray.c  to its own owner
 * directory.c  things by number
 */
#ifndef FC_RAFT_HOST_INTERNAL_H
#define FC_RAFT_HOST_INTERNAL_H

#include <inttypes.h>

#include "fc/base/event.h"
#include "fc/net/conn.h"
#include "fc/raft/raft_host.h"

typedef struct fc_raft_host host;
typedef struct fc_raft_group group;
typedef struct peer peer;
typedef struct link link_t;

/* --- directory.c -------------------------------------------------------------------------------------------------- */

/* Things that begin with their number, in its order. */
typedef struct directory {
    void **all;
    uint32_t len, cap;
} directory;

void *directory_find(const directory *d, uint64_t number);
void *directory_after(const directory *d, uint64_t number); /* the next higher */
int directory_add(directory *d, void *thing);               /* 0 or -ENOMEM. REQUIRES: none has its number */
void directory_remove(directory *d, uint64_t number);

/* --- recover.c ---------------------------------------------------------------------------------------------------- */

/* Entries from `first` on stand in the log behind `begin`, as does all else about the group. */
typedef struct mark {
    uint64_t first;
    fc_wal_pos begin;
} mark;

typedef struct kept_entry {
    fc_raft_entry entry; /* its bytes are ours */
    fc_wal_pos begin;    /* of its record */
} kept_entry;

/* What the log had of a group that has not been opened. */
typedef struct image {
    uint64_t number;
    fc_raft_state state;
    uint64_t first; /* index of entries[0] */
    kept_entry *entries;
    uint32_t len, cap;
    fc_wal_pos latest; /* where its last record begins */
    bool known;        /* there is one */
} image;

int journal_recover(host *h);
void image_free(image *i);
/* Where its oldest record begins. */
fc_wal_pos image_begin(const image *i);
/* Makes it what the owner's copy is followed by. 0, -EINVAL: something is missing between them. */
int image_follow(image *i, const fc_raft_copy *copy);

/* --- record.c ----------------------------------------------------------------------------------------------------- */

enum { RECORD_SAVE = 1, RECORD_FORGET = 2 };

typedef struct save_head {
    uint64_t number; /* of the group */
    fc_raft_state state;
    uint64_t first, last; /* the log ends at `last`; this record may have less, and others follow */
    uint32_t count;
} save_head;

#define SAVE_HEAD 512u /* at most, of a record but its entries' text */

/* False: no memory. */
bool save_head_write(fc_grow *out, const save_head *s);
bool save_entry_write(fc_grow *out, const fc_raft_entry *e);
/* Where its entries begin, or NULL. */
const char *save_head_read(save_head *s, const char *p, const char *end);
/* The next of them, or NULL. */
const char *save_entry_read(fc_raft_entry *e, const char *p, const char *end);

/* --- journal.c ---------------------------------------------------------------------------------------------------- */

typedef struct save { /* under way */
    group *g;         /* NULL: closed meanwhile */
    uint64_t number;
    fc_wal_pos pos; /* FC_WAL_NOTHING: some of it is in the backlog */
    uint64_t since_ms;
    bool waits; /* somebody, for the disk */
} save;

typedef struct journal {
    fc_wal *wal;
    fc_wal_watch watch;
    fc_io io;
    fc_task look;   /* something is durable already */
    fc_wal_pos end; /* of our last record */
    save *saves;    /* in their order, from saves_at on */
    uint32_t saves_at, saves_len, saves_cap;
    uint32_t written; /* so many of them the system has, or need not be told of */
    fc_grow record;
    fc_grow backlog; /* records that the log had no room for; meanwhile no group gets to save */
    bool held;
    fc_wal_pos cut_to, cut_after; /* once the latter is durable, what is before the former can go */
    uint64_t cut_at_ms;           /* when we look again */
    size_t entry_max;
} journal;

int journal_start(host *h);
/* What the group wants to have saved. */
void journal_save(group *g);
/* The end of a turn: what was written in it goes to the disk. */
void journal_release(host *h);
void journal_forget(host *h, uint64_t number);
/* Block until the appended records are durable, but for no longer than `stall_ms`. */
void journal_sync(host *h);
void journal_tick(host *h);
/* From time to time, when the groups have had their turn. */
void journal_cut(host *h);
void journal_stop(host *h);
/* It waits for none of the group's saves any more. */
void journal_abandon(group *g);
/* For how long the oldest save has waited. */
uint64_t journal_waits_ms(const host *h);

/* --- group.c ------------------------------------------------------------------------------------------------------ */

typedef struct taking { /* a copy, from another node */
    fc_raft_copy copy;  /* index 0: none */
    uint64_t from;
    uint64_t received, taken; /* bytes */
    bool whole;
} taking;

struct fc_raft_group {
    uint64_t number;
    int64_t event_group;
    host *h;
    fc_raft *r;
    const fc_raft_group_ops *ops;
    void *owner;
    group *next_busy;
    bool busy, closed;
    bool silent; /* its log has failed */
    uint64_t decided;
    uint64_t leader;   /* as the owner knows */
    uint64_t led_term; /* in which this node leads, as the owner knows; 0: it does not */
    uint64_t led_since_ms;
    fc_raft_reading *readings, **readings_end;
    uint64_t copied; /* index the owner's newest copy has */
    bool has_copy;   /* he has made or taken one */
    bool paused;     /* fc_raft_group_pause */
    bool astray;     /* what he has is to be replaced by his own copy */
    void *own_copy;  /* being read for that */
    bool copy_asked; /* since the last one */

    fc_raft_state saved; /* as the log has it, or is getting it */
    uint64_t saved_last;
    uint32_t saves; /* under way */
    mark *marks;    /* the first has the oldest entry that is needed */
    uint32_t marks_len, marks_cap;

    uint64_t needy[FC_RAFT_MEMBERS]; /* members who need a copy */
    uint32_t needy_len;
    taking taking;

    uint64_t excluded[FC_RAFT_MEMBERS]; /* fc_raft_group_exclude */
    uint32_t excluded_len;
};

static inline bool group_excludes(const group *g, uint64_t id)
{
    for (uint32_t i = 0; i < g->excluded_len; i++)
        if (g->excluded[i] == id)
            return true;
    return false;
}

/* It has something to do at the end of the turn. */
void group_busy(group *g);
void group_turn(group *g);
void group_finish(group *g);
void group_close(group *g);
void group_free(group *g);
void group_silence(group *g, int error);
/* The voter who has most of the log, and more than `above` of it; 0: none. */
uint64_t group_heir(const group *g, uint64_t above);
bool group_mark(group *g, uint64_t first, fc_wal_pos begin);

/* --- frame.c ------------------------------------------------------------------------------------------------------ */

/* A frame: length of what follows the head (4), its CRC32C, masked (4), kind (1), and what the kind says. */
enum {
    FRAME_MESSAGES = 1, /* of raft: group, length, text, and again; none: a sign of life */
    FRAME_OFFER,        /* a copy: group, raft's term, fc_raft_copy_write */
    FRAME_TAKEN,        /* answer to an offer or a piece: group, index, offset */
    FRAME_DONE,         /* group, index, whether all up to there is here: 0 or 1 */
    FRAME_PIECE,        /* group, index, offset, whether it is the last: 0 or 1, bytes */
    FRAME_TEXT,         /* of the owner's */
};
#define FRAME_HEAD 9u
#define FRAME_MAX (64u << 20)

/* What is added to `out` between the two is the frame's content. */
bool frame_begin(fc_grow *out, uint8_t kind, size_t *at);
void frame_end(fc_grow *out, size_t at);
/* A whole frame: bytes used, 0: more are needed, -1: garbage. */
int64_t frame_read(const char *p, size_t n, uint8_t *kind, fc_slice *content);
/* So many numbers from its beginning. False: they are not there. */
bool frame_numbers(fc_slice *content, uint64_t *to, uint32_t count);
/* A frame of numbers, and bytes behind them. */
bool frame_write(fc_grow *out, uint8_t kind, const uint64_t *numbers, uint32_t count, fc_slice rest);
/* Carries out what a peer says. False: it makes no sense. */
bool frame_heed(peer *p, uint8_t kind, fc_slice content);

/* --- handshake.c -------------------------------------------------------------------------------------------------- */

#define NONCE 32u
#define PROOF 32u
#define HELLO (8u + 8u + 8u + NONCE + FC_RAFT_CLUSTER_ID) /* "fcraft2\n", sender, recipient, nonce, cluster ID */

typedef struct handshake {
    char caller[HELLO], called[HELLO];
} handshake;

/* 0 or -errno: no random numbers. */
int hello_write(char hello[HELLO], uint64_t from, uint64_t to, const char cluster_id[FC_RAFT_CLUSTER_ID]);
/* False: it is none. */
bool hello_read(const char hello[HELLO], uint64_t *from, uint64_t *to);
static inline const char *hello_cluster_id(const char hello[HELLO]) { return hello + HELLO - FC_RAFT_CLUSTER_ID; }
bool proof_write(const handshake *s, const char *secret, bool caller, char proof[PROOF]);
bool proof_holds(const handshake *s, const char *secret, bool caller, const char proof[PROOF]);

/* --- link.c ------------------------------------------------------------------------------------------------------- */

typedef enum link_stage { LINK_CONNECTS, LINK_HELLO, LINK_PROOF, LINK_STANDS } link_stage;

struct link {
    fc_conn conn;
    host *h;
    peer *peer; /* NULL: we do not know yet who it is */
    link_t *next, *prev;
    link_stage stage;
    bool caller; /* are we */
    handshake shake;
    fc_grow in;
    uint64_t said_ms, heard_ms;
};

int link_call(peer *p);
int link_accept(host *h, int fd);
/* Who has waited longest without saying who he is goes. */
void link_make_room(host *h);
void link_close(link_t *l);
void link_flush(link_t *l);

/* --- peer.c ------------------------------------------------------------------------------------------------------- */

typedef struct giving { /* a copy, to him */
    group *g;           /* NULL: none */
    void *reading;
    fc_raft_copy copy;
    bool answered; /* he has said from where on */
    bool ended;    /* all of it is on its way */
    uint64_t sent, taken;
    int64_t allowance; /* bytes until the next tick */
} giving;

struct peer {
    uint64_t id;
    host *h;
    fc_addr addr;
    link_t *link;
    bool stands;
    bool dropped;
    uint64_t since_ms;
    uint32_t pause_ms;
    fc_timer retry;
    const char *trouble;
    const char *logged_trouble; /* Each reason for a failed connection is logged once. */
    fc_grow out;                /* of this turn */
    size_t messages_at;         /* the frame that takes messages, if has_messages */
    bool has_messages;
    giving giving;
    uint64_t give_after_ms; /* the last one came to nothing */
};

peer *peer_known(host *h, uint64_t id); /* made if need be; NULL: no memory, or too many */
/* He need not come by this one. */
bool peer_has_better(const peer *p, const link_t *l);
void peer_stands(peer *p, link_t *l);
void peer_lost(peer *p);
void peer_broke(peer *p);
void peer_free(peer *p);
/* A message of raft. What does not fit is lost. */
void peer_say(peer *p, group *g, const fc_raft_message *m);
/* Anything else: false, it did not fit. */
bool peer_write(peer *p, uint8_t kind, const uint64_t *numbers, uint32_t count, fc_slice rest);
size_t peer_waiting(const peer *p);
void peer_flush(peer *p);
void peer_tick(peer *p);

/* --- copy_out.c, copy_in.c ---------------------------------------------------------------------------------------- */

#define COPY_PIECE (64u << 10)
#define COPY_WINDOW (2u << 20) /* of bytes that he has not dealt with */

void copy_ask(group *g); /* the owner, to make one */
void copy_needed(group *g, uint64_t by);
/* Begins the next, or goes on with the one under way. */
void copy_give(peer *p);
void copy_tick(peer *p);
void copy_give_up(peer *p);
void copy_abandon(group *g); /* it closes */
bool on_taken(peer *p, fc_slice content);
bool on_done(peer *p, fc_slice content);

bool on_offer(peer *p, fc_slice content);
bool on_piece(peer *p, fc_slice content);

/* --- astray.c ----------------------------------------------------------------------------------------------------- */

/* What the owner has is not what was decided. */
bool is_astray(const group *g);
void astray_turn(group *g);
void astray_end(group *g); /* the copy is not read any more */

/* --- health.c ----------------------------------------------------------------------------------------------------- */

void health_tick(host *h);
void health_failed(host *h, int error);

/* --- host.c ------------------------------------------------------------------------------------------------------- */

typedef struct listener {
    struct listener *next;
    fc_io io;
    host *h;
    fc_timer retry;
    fc_task gone;
} listener;

struct fc_raft_host {
    fc_raft_host_options o;
    char cluster_id[FC_RAFT_CLUSTER_ID];
    fc_disk *disk;
    fc_loop *loop;
    journal journal;
    directory images, groups, peers;
    group *busy, **busy_end;
    fc_task turn;
    fc_timer tick;
    listener *listeners;
    link_t *links;
    uint32_t strangers;
    fc_grow text; /* of one message */
    uint64_t chance;
    bool full; /* the disk */
    uint64_t failed_at_ms;
    bool stopped;
    fc_raft_host_stats stats;
};

static inline uint64_t now_of(const host *h) { return fc_loop_now_ms(h->loop); }
static inline uint32_t tick_ms(const host *h) { return h->o.heartbeat_ms / 2 ? h->o.heartbeat_ms / 2 : 1; }
void host_turn(host *h); /* at the end of this turn of the loop */

#endif

/* lane.h - the connections of a load generator's clients; shared by respload.c and lane.c. */
#ifndef FC_LOADGEN_RESP_CONNECTION_H
#define FC_LOADGEN_RESP_CONNECTION_H

#include <netinet/in.h>
#include <sys/socket.h>

#include "fc/base/crc16.h"
#include "fc/loadgen/respload.h"
#include "fc/net/conn.h"
#include "fc/proto/resp.h"

#define IN_BYTES 65536u
#define PARTS_MIN 4096u /* longer values are looked at in parts: what has to be kept for later is less than that */
#define CARRY_BYTES (2 * PARTS_MIN + FC_RESPLOAD_WORD_MAX)
#define OUT_BYTES 65536u

typedef struct request {
    uint64_t start_ns, key;
    bool write;
    uint8_t moves; /* how often it was sent elsewhere */
} request;

typedef enum lane_state { LANE_DOWN, LANE_CONNECTING, LANE_OPEN, LANE_DYING } lane_state;

typedef struct client client;

/* From one client to one node. */
typedef struct lane {
    fc_conn conn;
    client *owner;
    uint32_t node;
    lane_state state;
    fc_resp_parser parser;
    fc_buf *carry;      /* the beginning of an answer that has not come whole */
    char type;          /* of the answer in progress; 0: none */
    uint32_t greetings; /* answers to come that belong to no request */
    uint32_t head, len; /* ring of requests, oldest first */
    uint32_t sent;      /* the first of them, given to the connection */
    request ring[];     /* options.pipeline */
} lane;

struct client {
    fc_respload *load;
    lane *lanes[FC_RESPLOAD_NODES_MAX]; /* made when they are needed */
    uint32_t in_flight;
    bool rests;
    fc_timer rest;
};

typedef struct node {
    struct sockaddr_storage addr;
    uint32_t addr_len;
} node;

struct fc_respload {
    fc_respload_options options;
    fc_loop *loop;
    client *clients;
    node nodes[FC_RESPLOAD_NODES_MAX];
    uint32_t nodes_count;
    uint8_t slots[FC_CRC16_SLOTS]; /* the node that has each */
    uint64_t random, next_key, in_flight;
    fc_respload_status status;
    char *set, *get, *greeting; /* requests as they are sent, for key 0 */
    size_t set_len, get_len;
    char *out;
    size_t out_room;
    char in[CARRY_BYTES + IN_BYTES];
};

#define KEY_ZERO "key:000000000000"

/* key: KEY_ZERO. */
static inline void respload_put_key(char *key, uint64_t number)
{
    for (char *digit = key + sizeof KEY_ZERO - 1; number; number /= 10)
        *--digit = (char)('0' + number % 10);
}

/* lane.c */
lane *lane_new(client *owner, uint32_t node);
void lane_free(lane *k);            /* REQUIRES: LANE_DOWN */
void lane_push(lane *k, request r); /* to be sent by lane_flush */
void lane_flush(lane *k);
void lane_close(lane *k);

/* respload.c: what to do next is decided there. */
void respload_next(client *c, uint64_t now_ns); /* send what the client may */
void respload_done(client *c, const request *r, char type, uint64_t now_ns);
void respload_moved(lane *k, request r, fc_slice where); /* where: "MOVED 3999 127.0.0.1:6381" */
void respload_failed(client *c, fc_slice why);           /* its first word counts */
void respload_unreachable(const lane *k, uint64_t key);  /* another node may know who has it now */

#endif

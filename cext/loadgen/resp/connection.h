/* Internal types of the RESP load generator. */
#ifndef FC_LOADGEN_RESP_CONNECTION_H
#define FC_LOADGEN_RESP_CONNECTION_H

#include <netinet/in.h>
#include <sys/socket.h>

#include "fc/base/crc16.h"
#include "fc/loadgen/respload.h"
#include "fc/net/conn.h"
#include "fc/proto/resp.h"

#define IN_BYTES 65536u
/* Values longer than this many bytes are parsed in parts, so that little input is buffered between reads. */
#define PARTS_MIN 4096u
#define CARRY_BYTES (2 * PARTS_MIN + FC_RESPLOAD_WORD_MAX)
#define OUT_BYTES 65536u

typedef struct request {
    uint64_t start_ns, key;
    bool write;
    uint8_t redirects; /* Number of MOVED redirects followed. */
} request;

typedef enum conn_state { CONN_DOWN, CONN_CONNECTING, CONN_OPEN, CONN_CLOSING } conn_state;

typedef struct client client;

/* A connection from one client to one node. */
typedef struct node_conn {
    fc_conn conn;
    client *owner;
    uint32_t node;
    conn_state state;
    fc_resp_parser parser;
    fc_buf *carry; /* Unparsed start of an incomplete reply. */
    char type;     /* RESP type of the reply being parsed; 0 if none. */
    /* Number of replies still expected for the set-up commands, which are sent right after connecting. */
    uint32_t setup_replies;
    uint32_t head, len; /* Index of the oldest pending request in `ring`, and the number of pending requests. */
    uint32_t sent;      /* Number of pending requests that have already been sent or written to the output queue. */
    request ring[];     /* Ring buffer of pending requests, with options.pipeline entries. */
} node_conn;

struct client {
    fc_respload *load;
    node_conn *conns[FC_RESPLOAD_NODES_MAX]; /* Created on demand. */
    uint32_t in_flight;
    bool backing_off;
    fc_timer backoff;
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
    uint8_t slots[FC_CRC16_SLOTS]; /* Node index for each hash slot. */
    uint64_t random, next_key, in_flight;
    fc_respload_status status;
    /* RESP-encoded SET and GET commands with a placeholder key, and the commands sent first on each connection. */
    char *set, *get, *setup_commands;
    size_t set_len, get_len;
    char *out;
    size_t out_cap;
    char in[CARRY_BYTES + IN_BYTES];
};

#define KEY_ZERO "key:000000000000"

/* Write `number` into the digits of `key`, which must be a copy of the key template KEY_ZERO. */
static inline void respload_put_key(char *key, uint64_t number)
{
    for (char *digit = key + sizeof KEY_ZERO - 1; number; number /= 10)
        *--digit = (char)('0' + number % 10);
}

/* Create an unconnected connection from `owner` to the node with index `node`. Returns NULL if out of memory. */
node_conn *respload_conn_new(client *owner, uint32_t node);
void respload_conn_free(node_conn *k);            /* Free a connection, which must be in state CONN_DOWN. */
void respload_conn_push(node_conn *k, request r); /* Queue a request for respload_conn_flush. */
void respload_conn_flush(node_conn *k);
void respload_conn_close(node_conn *k);

/* The following functions, defined in respload.c, schedule requests and record their results. */
void respload_next(client *c, uint64_t now_ns); /* Fill the client's pipeline. */
void respload_done(client *c, const request *r, char type, uint64_t now_ns);
/* Follow a redirect. `where` is the error text, such as "MOVED 3999 127.0.0.1:6381". */
void respload_moved(node_conn *k, request r, fc_slice where);
void respload_failed(client *c, fc_slice why); /* Count an error under the first word of `why`. */
/* After a failure of connection `k`, map the key's hash slot to the next node, which can redirect to the current
 * owner. */
void respload_unreachable(const node_conn *k, uint64_t key);

#endif

/* IP addresses and CIDR networks.
 *
 * IPv4 is stored in IPv4-mapped form (::ffff:a.b.c.d), so one comparison handles both families. Unix socket peers have
 * no address and are formatted as "unix". No function performs DNS lookups. */
#pragma once

#include "fc/base/base.h"

struct sockaddr;

typedef struct fc_addr {
    uint8_t ip[16];
    uint16_t port; /* In host byte order. */
    uint8_t is_ip; /* 0 for Unix sockets. */
    uint8_t is_v4;
} fc_addr;

#define FC_ADDR_TEXT_MAX 46 /* Buffer size for a formatted address; equals INET6_ADDRSTRLEN. */

/* Convert a socket address. Families other than IPv4 and IPv6 give an address with is_ip == 0. */
fc_addr fc_addr_from(const struct sockaddr *sa);
/* Format the address without its port as a NUL-terminated string, and return the length. */
size_t fc_addr_text(const fc_addr *a, char out[FC_ADDR_TEXT_MAX]);
/* Parse an address as in X-Forwarded-For and Forwarded: "10.0.0.1", "2001:db8::1" or "[2001:db8::1]". The IPv4 and
 * bracketed forms may end in ":port". Returns false if it is invalid. */
bool fc_addr_parse(const char *p, size_t n, fc_addr *out);

typedef struct fc_net {
    uint8_t ip[16];
    uint8_t bits; /* Prefix length of the IPv4-mapped form, 0..128. An IPv4 /8 is 104. */
} fc_net;

/* Parse a CIDR network such as "10.0.0.0/8", or a single address. Returns false if it is invalid. */
bool fc_net_parse(const char *p, size_t n, fc_net *out);
/* Return whether the network contains the address. */
bool fc_net_has(const fc_net *net, const fc_addr *a);

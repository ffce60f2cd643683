/* The PROXY protocol header. Section numbers refer to proxy-protocol.txt in HAProxy's documentation. */
#include "fc/proto/proxy_protocol.h"

#include <arpa/inet.h>
#include <string.h>

#define V1_SIGNATURE "PROXY "
#define V2_SIGNATURE "\r\n\r\n\0\r\nQUIT\n"
#define MAY_START_WITH(p, n, text) (memcmp(p, text, (n) < sizeof(text) - 1 ? (n) : sizeof(text) - 1) == 0)

enum { V1_MAX = 107, V2_FIXED = 16, V2_LOCAL = 0x20, V2_PROXY = 0x21, V2_TCP4 = 0x11, V2_TCP6 = 0x21 };

static fc_addr make_address(bool v4, const void *ip, uint16_t port)
{
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct sockaddr_in6 in6 = {.sin6_family = AF_INET6, .sin6_port = htons(port)};
    if (v4)
        memcpy(&in.sin_addr, ip, sizeof in.sin_addr);
    else
        memcpy(&in6.sin6_addr, ip, sizeof in6.sin6_addr);
    return fc_addr_from(v4 ? (const struct sockaddr *)&in : (const struct sockaddr *)&in6);
}

/* Return the port number in `text`, or -1 if it is invalid. */
static int parse_port(const char *text)
{
    int port = *text ? 0 : -1;
    for (; *text; text++)
        if (*text < '0' || *text > '9' || (port = port * 10 + (*text - '0')) > UINT16_MAX)
            return -1;
    return port;
}

/* Parse "PROXY TCP4 source destination source-port destination-port\r\n" (section 2.1). */
static int parse_v1(const char *p, size_t n, fc_addr *source)
{
    const char *newline = memchr(p, '\n', n < V1_MAX ? n : V1_MAX);
    if (!newline)
        return n < V1_MAX ? 0 : -1;
    size_t length = (size_t)(newline + 1 - p);
    if (newline[-1] != '\r' || memchr(p, 0, length))
        return -1;
    char line[V1_MAX] = {0}, *rest = line, *words[6];
    memcpy(line, p, length - 2);
    for (size_t i = 0; i < FC_ARRAY_LEN(words); i++)
        words[i] = strsep(&rest, " ");
    if (strcmp(words[1], "UNKNOWN") == 0)
        return (int)length;
    bool v4 = strcmp(words[1], "TCP4") == 0;
    if (rest || !words[5] || (!v4 && strcmp(words[1], "TCP6") != 0))
        return -1;
    struct in6_addr from, to;
    int family = v4 ? AF_INET : AF_INET6, port = parse_port(words[4]);
    if (inet_pton(family, words[2], &from) != 1 || inet_pton(family, words[3], &to) != 1 || port < 0 ||
        parse_port(words[5]) < 0)
        return -1;
    *source = make_address(v4, &from, (uint16_t)port);
    return (int)length;
}

/* Parse the binary header: signature, command, protocol, length, two addresses and two ports (section 2.2). */
static int parse_v2(const uint8_t *p, size_t n, fc_addr *source)
{
    if (n < V2_FIXED)
        return 0;
    uint8_t command = p[12], protocol = p[13];
    size_t length = V2_FIXED + (size_t)(p[14] << 8 | p[15]);
    bool is_defined = protocol >> 4 <= 3 && (protocol & 15) <= 2;
    if ((command != V2_LOCAL && (command != V2_PROXY || !is_defined)) || length > FC_PROXY_PROTOCOL_MAX)
        return -1;
    if (n < length)
        return 0;
    if (command == V2_PROXY && (protocol == V2_TCP4 || protocol == V2_TCP6)) {
        size_t ports = V2_FIXED + (protocol == V2_TCP4 ? 8u : 32u);
        if (length < ports + 4)
            return -1;
        *source = make_address(protocol == V2_TCP4, p + V2_FIXED, (uint16_t)(p[ports] << 8 | p[ports + 1]));
    }
    return (int)length;
}

int fc_proxy_protocol_parse(const char *p, size_t n, fc_addr *source)
{
    if (MAY_START_WITH(p, n, V1_SIGNATURE))
        return parse_v1(p, n, source);
    return MAY_START_WITH(p, n, V2_SIGNATURE) ? parse_v2((const uint8_t *)p, n, source) : -1;
}

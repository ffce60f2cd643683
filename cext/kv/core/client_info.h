/* The text by which reports identify a client. */
#pragma once

#include "server.h"

#define CLIENT_LINE_MAX 4096u
#define CLIENT_ADDRESS_MAX (FC_ADDR_TEXT_MAX + 16u)
/* Writes the client's line of CLIENT LIST, with its line feed, and returns the length. */
size_t kvs_client_describe(const client *c, char to[CLIENT_LINE_MAX]);
void kvs_client_address(const client *c, char to[CLIENT_ADDRESS_MAX]);

void kvs_client_local_address(const client *c, char to[CLIENT_ADDRESS_MAX]);

/* Stores a client name or library attribute. Spaces are not allowed, because they separate the fields of CLIENT LIST.
 * Returns false after replying with an error. */
bool kvs_client_set_attribute(client *c, char **to, fc_slice word, const char *label);

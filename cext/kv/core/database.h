/* SELECT, for clients, transactions and scripts. */
#pragma once

#include "server.h"

/* Executes SELECT for a client or script whose database is *db, and writes the reply to `out`. */
void kvs_select_database(const server *s, fc_slice number, uint8_t *db, fc_resp_out *out);
/* If `command` is a SELECT that will succeed, stores its database in *db. */
void kvs_predict_select(const server *s, const fc_command *command, const fc_slice *args, uint8_t *db);

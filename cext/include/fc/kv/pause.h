/* Lets the program that runs a key-value server delay its clients' writes. */
#ifndef FC_KV_PAUSE_H
#define FC_KV_PAUSE_H

#include "fc/kv/kvserver.h"

/* Starts or stops delaying writes. This is independent of CLIENT PAUSE and CLIENT UNPAUSE. */
void fc_kvserver_hold_writes(fc_kvserver *s, bool hold);

#endif

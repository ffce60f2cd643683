/* The topology of replicated mode. */
#pragma once

#include "kv/core/topology.h"

extern const topology kvs_replicated;

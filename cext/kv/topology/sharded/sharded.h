/* The topology of a sharded cluster. */
#pragma once

#include "kv/core/topology.h"

extern const topology kvs_sharded;

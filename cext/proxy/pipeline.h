/* The stages that every request passes. */
#pragma once

#include "proxy/exchange/exchange.h"

extern const struct fc_pipeline proxy_pipeline;

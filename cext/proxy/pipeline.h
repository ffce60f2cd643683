/* The stages that every request passes. */
#ifndef FC_PROXY_PIPELINE_H
#define FC_PROXY_PIPELINE_H

#include "proxy/exchange/exchange.h"

extern const struct fc_pipeline proxy_pipeline;

#endif

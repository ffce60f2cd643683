/* The list of features, and the layout of their state. */
#include <stdalign.h>
#include <stddef.h>
#include <stdlib.h>

#include "feature.h"
#include "server.h"

const feature *kvs_features[FEATURES_MAX + 1];

/* These are constant once the features have been registered, which precedes the first server. */
static uint32_t feature_count;
static size_t server_bytes = sizeof(server);
static size_t client_bytes = sizeof(client);
static size_t shard_bytes = sizeof(shard);

/* Extends an object of *size bytes by `more`, and returns the offset of the new part. */
static size_t extend(size_t *size, size_t more)
{
    size_t alignment = alignof(max_align_t);
    size_t offset = (*size + alignment - 1) / alignment * alignment;
    *size = offset + more;
    return offset;
}

/* Appends a feature, and reserves room for its state at the end of each server, client and shard. */
void kvs_register_feature(feature *f)
{
    if (feature_count == FEATURES_MAX)
        abort();
    f->server_offset = extend(&server_bytes, f->server_bytes);
    f->client_offset = extend(&client_bytes, f->client_bytes);
    f->shard_offset = extend(&shard_bytes, f->shard_bytes);
    kvs_features[feature_count++] = f;
}

size_t kvs_server_bytes(void) { return server_bytes; }
size_t kvs_client_bytes(void) { return client_bytes; }
size_t kvs_shard_bytes(void) { return shard_bytes; }

static bool is_on_request_path(const feature *f)
{
    return f->admit || f->after_command || f->after_enqueue || f->before_apply || f->nested_command || f->script_read;
}

/* Lists the features whose hooks are called for each request, so that those not in use cost nothing. */
void kvs_update_active_features(server *s)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < feature_count; i++) {
        const feature *f = kvs_features[i];
        if (is_on_request_path(f) && (!f->is_in_use || f->is_in_use(s)))
            s->active_features[count++] = f;
    }
    s->active_features[count] = NULL;
}

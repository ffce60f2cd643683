from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from fastcore.hashing cimport fc_hash_key
from fastcore._internal.cbase cimport fc_slice
from fastcore._internal.proxy.limits cimport fc_quota_queue, fc_route_limits
from fastcore._internal.proxy.meter cimport fc_meter
from fastcore.reactor cimport fc_loop
from fastcore._internal.proxy.resilience cimport (
    fc_health_cell, fc_health_settings, fc_health_table, fc_status_set, fc_upstream_health,
)
from fastcore._internal.proxy.router cimport fc_router, fc_router_scratch
from fastcore.sharedcache cimport fc_cache, fc_cache_stamp, fc_cache_stamp_now
from fastcore._internal.proxy.spans cimport fc_records
from fastcore._internal.cnet cimport (
    fc_h2_settings, fc_http1_limits, fc_http_server, fc_http_server_drain, fc_http_server_listen, fc_http_settings,
    fc_http_listener_settings, fc_http_settings_default, fc_http_stats, fc_securer, fc_budget, fc_bufpool_budget,
    fc_buf, fc_buf_get, fc_bufpool,
)


cdef extern from "<sys/socket.h>" nogil:
    ctypedef uint32_t socklen_t
    cdef struct sockaddr_storage:
        uint16_t ss_family


cdef extern from "fc/base/addr.h" nogil:
    ctypedef struct fc_net:
        uint8_t bits
    bint fc_net_parse(const char *p, size_t n, fc_net *out)


cdef extern from "fc/proxy/upstream.h" nogil:
    ctypedef enum fc_balance_policy:
        FC_BALANCE_ROUND_ROBIN
        FC_BALANCE_LEAST_CONN
        FC_BALANCE_P2C_EWMA
        FC_BALANCE_HASH
    const int FC_GRPC_STATUSES
    ctypedef struct fc_upstream_settings:
        fc_balance_policy balance
        double load_factor
        uint32_t keepalive, connections_max, pending_max, connect_timeout_ms, idle_timeout_ms
        uint32_t out_high, out_low
        fc_securer *securer
        uint32_t ping_interval_ms
        const char *sticky_cookie
        bint h2
        fc_h2_settings streams
    ctypedef struct fc_endpoint_spec:
        sockaddr_storage addr
        socklen_t addr_len
        char *label
        char *host
        uint32_t weight
        uint16_t priority
    ctypedef struct fc_endpoint:
        fc_endpoint_spec spec
        uint32_t idle_count, open, in_use
        uint64_t connects, connect_failures, reuses, requests, ping_timeouts
        fc_health_cell *cell
        uint64_t ejections
    ctypedef struct fc_adaptive_options:
        uint32_t initial, minimum, maximum, baseline_windows, window_samples
        double smoothing, tolerance
        uint64_t window_ns, probe_ns
    ctypedef struct fc_adaptive:
        uint32_t inflight
    uint32_t fc_adaptive_limit(const fc_adaptive *a)
    fc_adaptive_options FC_ADAPTIVE_OPTIONS
    ctypedef struct fc_upstream_event:
        int kind, code
        const char *cause
        uint32_t count
        char *label
    ctypedef struct fc_response_count:
        uint64_t count
        uint16_t status
        bint from_gateway
    ctypedef struct fc_upstream:
        fc_response_count *responses
        uint32_t responses_len
        fc_adaptive *adaptive
        uint64_t shed
        uint64_t *grpc_calls
        fc_endpoint **endpoints
        uint32_t endpoints_len
        uint32_t waiting_len "waiting.len"
        uint32_t deferred_len "deferred.len"
        uint64_t rejected, timed_out
        uint32_t duration_us
        fc_upstream_health health
        fc_upstream_event *events
        uint32_t events_len
    fc_upstream_settings fc_upstream_settings_default()
    fc_upstream *fc_upstream_new(fc_loop *loop, const char *name, const fc_upstream_settings *settings, uint64_t seed)
    void fc_upstream_free(fc_upstream *u)
    int fc_upstream_adapt(fc_upstream *u, const fc_adaptive_options *options)
    int fc_upstream_set_endpoints(fc_upstream *u, const fc_endpoint_spec *specs, uint32_t n)
    void fc_upstream_track_health(fc_upstream *u, const fc_health_settings *settings, const fc_health_table *table,
                                  uint32_t pid)
    void fc_upstream_touch(fc_upstream *u)


cdef extern from "fc/base/logfile.h" nogil:
    ctypedef struct fc_logfile:
        pass
    ctypedef struct fc_logfile_stats:
        uint64_t lines, dropped_full, dropped_error
        int last_errno
    fc_logfile *fc_logfile_open(const char *path, size_t buffer_bytes)
    void fc_logfile_close(fc_logfile *log) nogil
    void fc_logfile_release(fc_logfile *log)
    void fc_logfile_reserve_capacity(fc_logfile *log)
    int fc_logfile_reopen(fc_logfile *log)
    fc_logfile_stats fc_logfile_get_stats(fc_logfile *log)


cdef extern from "fc/proxy/auth.h" nogil:
    enum:
        FC_AUTH_KEY_BYTES
    size_t FC_AUTH_RESULT_MAX
    ctypedef enum fc_auth_source:
        FC_AUTH_BEARER
        FC_AUTH_BEARER_KEY
        FC_AUTH_HEADER
        FC_AUTH_QUERY
        FC_AUTH_CERTIFICATE
        FC_AUTH_BASIC
        FC_AUTH_REQUEST
    ctypedef enum fc_auth_cell:
        FC_AUTH_CELL_REFUSED
    ctypedef struct fc_forward_auth:
        const void *route
        fc_slice target, host, login_url
        const fc_slice *headers
        uint32_t headers_len
    ctypedef struct fc_auth_provider:
        const fc_forward_auth *service
        uint32_t id
        unsigned char *fingerprint
        const unsigned char *key_set
        fc_auth_source source
        fc_slice authority, name, cookie, query
        fc_buf *(*verify)(void *verifier, fc_bufpool *pool, const unsigned char *key, fc_slice credential) noexcept
        void *verifier
        bint is_costly
        bint forward
    ctypedef struct fc_auth_result:
        uint64_t expires_s
        uint64_t user_id[2]
        uint16_t subject_len, grants_len, claims_len, fields_len, plan
        bint is_consumer
        uint8_t key_slot
        uint8_t reason
    ctypedef struct fc_auth:
        uint64_t pending_len "clients.used"
        bint posted
        void (*wake)(fc_auth *auth) noexcept
        uint32_t *cell
    int fc_auth_init(fc_auth *auth, fc_loop *loop, const fc_cache *verified, const fc_cache *refused,
                     const fc_hash_key *secret, uint32_t pending_max)
    void fc_auth_close(fc_auth *auth)
    bint fc_auth_dequeue(fc_auth *auth, uint32_t *provider, const unsigned char **key, uint16_t *client)
    fc_slice fc_auth_credential(const fc_auth *auth, const unsigned char *key)
    bint fc_auth_complete(fc_auth *auth, const unsigned char *key, const void *result, size_t n)


cdef extern from "fc/proxy/edit.h" nogil:
    enum:
        FC_EDITS_MAX
    ctypedef enum fc_value_kind:
        FC_VALUE_LITERAL
        FC_VALUE_PARAM
        FC_VALUE_CLIENT_IP
        FC_VALUE_REQUEST_ID
        FC_VALUE_SCHEME
        FC_VALUE_HOST
        FC_VALUE_METHOD
        FC_VALUE_PATH
        FC_VALUE_QUERY
        FC_VALUE_QUERY_TAIL
        FC_VALUE_PARAMETER
        FC_VALUE_FIELD
        FC_VALUE_COOKIE
        FC_VALUE_USER
        FC_VALUE_CLAIM
        FC_VALUE_ENDPOINT
        FC_VALUE_STATUS
    ctypedef struct fc_value_part:
        fc_value_kind kind
        fc_slice text
    ctypedef struct fc_value:
        const fc_value_part *parts
        uint32_t parts_len
    ctypedef enum fc_edit_kind:
        FC_EDIT_REMOVE
        FC_EDIT_RENAME
        FC_EDIT_SET
        FC_EDIT_ADD
        FC_EDIT_DEFAULT
    ctypedef struct fc_edit:
        fc_edit_kind kind
        fc_slice name
        fc_value value
        bint secure_only
    ctypedef enum fc_edit_target:
        FC_EDIT_REQUEST_HEADERS
        FC_EDIT_RESPONSE_HEADERS
        FC_EDIT_QUERY
    ctypedef struct fc_edits:
        const fc_edit *edits
        uint32_t len
        fc_edit_target target
    ctypedef struct fc_cookie_edit:
        fc_slice cookie, attribute, text
    ctypedef struct fc_origin:
        fc_slice text, after
        bint pattern
    ctypedef struct fc_cors:
        const fc_origin *origins
        uint32_t origins_len
        bint any, credentials
        fc_slice methods, headers, expose
        uint32_t max_age_s
    ctypedef struct fc_direct_response:
        uint16_t status
        fc_slice type, body
        fc_value location


cdef extern from "fc/proxy/cache_peers.h" nogil:
    ctypedef struct fc_purge_tag:
        pass
    ctypedef struct fc_purge_record:
        uint64_t kind
        fc_purge_tag tag
    ctypedef struct fc_purge_outbox:
        pass
    ctypedef struct fc_peer_position:
        char epoch[16]
        uint64_t sequence
    ctypedef struct fc_peer_entry:
        fc_slice key, meta, body
        const fc_purge_tag *tags
        uint32_t tags_len, kind
        uint64_t age_ns, ttl_ns, keep_ns
    ctypedef struct fc_cache_peers:
        fc_purge_outbox *outbox
        int (*on_miss)(void *owner, uint64_t ticket, fc_slice key) noexcept
        void (*on_store)(void *owner, const fc_peer_entry *entry, const fc_peer_position *position) noexcept
        void *owner
        uint32_t wait_ms, body_max
        fc_peer_position position
    uint64_t fc_purge_outbox_end(const fc_purge_outbox *outbox)
    int fc_purge_outbox_read(const fc_purge_outbox *outbox, uint64_t number, fc_purge_record *out)
    void fc_cache_peers_resume(fc_cache_peers *peers, uint64_t ticket)

cdef extern from "fc/proxy/freshness.h" nogil:
    ctypedef struct fc_status_range:
        uint16_t first, last
    ctypedef struct fc_status_ttl:
        fc_status_range statuses
        uint32_t seconds
    ctypedef struct fc_cache_policy:
        const fc_status_ttl *ttls
        const fc_slice *session_cookies
        fc_slice key_headers
        bint overrides
        uint64_t route_id[2]
        uint32_t ttls_len, session_cookies_len, heuristic_max_s, while_revalidate_s, if_error_s
        bint ignore_client, store_cookies, ignore_cookies, per_user
        uint32_t wait_ms
        uint64_t item_max


cdef extern from "fc/proxy/proxy.h" nogil:
    ctypedef struct fc_route_auth:
        const fc_auth_provider **providers
        uint32_t providers_len
        bint required
        fc_slice grants, scope_text
    ctypedef enum fc_host_mode:
        FC_HOST_PRESERVE
        FC_HOST_UPSTREAM
        FC_HOST_LITERAL
    ctypedef enum fc_hash_on:
        FC_HASH_CLIENT_IP
        FC_HASH_PATH
        FC_HASH_HEADER
        FC_HASH_COOKIE
        FC_HASH_QUERY
    ctypedef enum fc_part_kind:
        FC_PART_LITERAL
        FC_PART_PARAM
        FC_PART_TAIL
    ctypedef struct fc_path_part:
        fc_part_kind kind
        fc_slice text
        uint32_t number
    ctypedef enum fc_retry_on:
        FC_RETRY_RESET
        FC_RETRY_TIMEOUT
        FC_RETRY_UNAVAILABLE
    enum:
        FC_STATUS_END
    ctypedef struct fc_retry_policy:
        uint32_t on
        fc_status_set statuses
        bint any_method
    ctypedef struct fc_grpc_policy:
        bint unlimited_body
        bint enabled
        uint32_t first_byte_ms, between_bytes_ms, failures
    ctypedef enum fc_split_on:
        FC_SPLIT_RANDOM
        FC_SPLIT_CLIENT_IP
        FC_SPLIT_USER
        FC_SPLIT_HEADER
        FC_SPLIT_COOKIE
        FC_SPLIT_QUERY
    ctypedef struct fc_split_branch:
        uint32_t weight
        const fc_route *route
    ctypedef struct fc_split:
        fc_split_on on
        fc_slice name
        const fc_split_branch *shares
        uint32_t total
    ctypedef struct fc_grow:
        char *p
        size_t len, max
    ctypedef enum fc_hook_bodies:
        FC_HOOK_ALL_BODIES
        FC_HOOK_JSON_BODIES
        FC_HOOK_POSSIBLE_JSON
    ctypedef struct fc_route_hooks:
        fc_hook_bodies request_bodies, response_bodies
        int32_t request, response
        uint32_t request_body_max, response_body_max
        bint fail_open
    ctypedef enum fc_hook_result:
        FC_HOOK_UNCHANGED
        FC_HOOK_CHANGED
        FC_HOOK_RESPOND
        FC_HOOK_FAILED
    ctypedef struct fc_hook_call:
        void *hooks
        void *owner
        int32_t function
        bint response, has_body, truncated, wrote_headers
        fc_grow head, body, subject
        char *client
        uint8_t client_len
        char *request_id
        char *trace_id
    ctypedef struct fc_hooks:
        fc_loop *loop
        uint64_t waiting "waiting.used", waiting_max "waiting.total"
        void (*start)(fc_hook_call *call) noexcept
        uint64_t *calls
    void fc_hooks_complete(fc_hook_call *call, fc_hook_result result, fc_slice head, fc_slice body)
    ctypedef struct fc_coding_policy:
        const fc_slice *types
        uint32_t types_len
        uint64_t min_bytes
        uint8_t gzip_level
        signed char br_quality
    ctypedef struct fc_media_type:
        fc_slice extension, type
    ctypedef struct fc_static_files:
        fc_slice directory, after_host, file, prefix, index, fallback, cache_control
        const fc_slice *suffixes
        uint32_t suffixes_len
        const fc_media_type *types
        uint32_t types_len
        bint precompressed, dotfiles, follows_links
    ctypedef struct fc_location_rule:
        fc_slice upstream, client
    ctypedef struct fc_location_policy:
        bint enabled, upstream_tls
        uint32_t rules_len
        const fc_location_rule *rules
        fc_location_rule prefixes
    ctypedef struct fc_mirror:
        const fc_route *route
        uint64_t share
        uint32_t max_concurrent
    ctypedef struct fc_error_page:
        fc_status_range statuses
        fc_slice uri
    ctypedef struct fc_route_metrics:
        uint32_t duration_us, cache_hits, cache_misses, limited
        uint32_t *requests
    ctypedef struct fc_route:
        const fc_error_page *error_pages
        uint32_t error_pages_len
        bint internal, intercepts_errors
        const fc_split *split
        const fc_mirror *mirror
        const fc_coding_policy *coding
        const fc_route_hooks *hooks
        fc_slice name, pattern, limit_key, cost_header
        uint32_t cost
        fc_upstream *upstream
        const fc_path_part *parts
        uint32_t parts_len
        fc_host_mode host_mode
        fc_slice host
        fc_location_policy location
        fc_hash_on hash_on
        fc_slice hash_name
        const fc_slice *header_names
        uint32_t header_names_len
        uint32_t first_byte_ms, between_bytes_ms, total_ms, tunnel_idle_ms, stream_idle_ms
        uint64_t body_bytes_max
        uint32_t share_percent
        uint32_t attempts
        fc_retry_policy retry
        fc_grpc_policy grpc
        bint ignore_client_abort
        bint allows_http
        bint log, buffer_requests, buffer_responses
        const fc_route_limits *limits
        const fc_route_auth *auth
        fc_slice ip_filter
        const fc_direct_response *fixed
        const fc_static_files *files
        const fc_edits *request_edits
        const fc_edits *query_edits
        const fc_edits *reply_edits
        const fc_cookie_edit *cookie_edits
        uint32_t cookie_edits_len
        const fc_cors *cors
        const fc_cache_policy *cache
        const fc_route_metrics *metrics
    ctypedef struct fc_plan:
        int64_t quotas[2]
    ctypedef struct fc_route_table:
        uint32_t refs
        fc_router *router
        fc_route *routes
        uint32_t routes_len
        const fc_slice *identity_headers
        uint32_t identity_headers_len
        const fc_plan *plans
        uint32_t plans_len
        fc_slice ip_filter
        const fc_slice *secret_parameters
        uint32_t secret_parameters_len
        const fc_edits **cached_query_edits
        uint32_t cached_query_edits_len
        bint has_cors
        uint16_t https_redirect_status, https_port
        void (*release)(fc_route_table *table) noexcept
    ctypedef enum fc_proxy_cell:
        FC_CELL_HOOKS
    ctypedef struct fc_proxy_metrics:
        uint64_t *row
        uint32_t *cell
        const fc_route_metrics *unrouted
        void (*register_route)(void *owner, fc_route_table *table, fc_route *route) noexcept
        uint32_t (*register_status)(void *owner, const fc_route_metrics *route, uint32_t status) noexcept
        void *owner
    ctypedef struct fc_proxy_settings:
        fc_http_settings http
        const char *name
        const fc_net *trusted
        uint32_t trusted_len
        bint forwarded
        uint32_t hops_max
        bint log_subject
        double log_sample
    ctypedef struct fc_proxy_tracing:
        bint on, trust
        uint64_t sample
        fc_records *spans
    ctypedef struct fc_spool_storage:
        const char *directory
        uint64_t disk_bytes_max, failures
        int last_errno
        fc_budget disk, files
    enum: FC_RECENT_LINES, FC_RECENT_LINE_BYTES
    ctypedef struct fc_recent:
        uint64_t count
        char lines[FC_RECENT_LINES][FC_RECENT_LINE_BYTES]
    ctypedef struct fc_proxy:
        fc_recent *recent
        fc_spool_storage spool
        fc_http_server server
        fc_route_table *table
        fc_logfile *log
        fc_grow last_cache_key
        fc_hooks *hooks
        fc_quota_queue *quotas
        const fc_meter *meter
        fc_cache *cache
        fc_hash_key cache_secret
        fc_cache_peers peers
        fc_auth *auth
        fc_slice acme_domains, acme_thumbprint
        fc_proxy_metrics metrics
        fc_proxy_tracing tracing
        uint32_t active
        fc_hash_key hash_key
    int fc_proxy_init(fc_proxy *proxy, fc_loop *loop, const fc_proxy_settings *settings, uint64_t seed)
    void fc_proxy_stop(fc_proxy *proxy)
    void fc_proxy_close(fc_proxy *proxy)
    int fc_proxy_set_table(fc_proxy *proxy, fc_route_table *table)
    ctypedef enum fc_purge:
        FC_PURGE_URL, FC_PURGE_PREFIX, FC_PURGE_TAG, FC_PURGE_ALL
    int fc_cache_peers_load(fc_proxy *proxy, const fc_peer_entry *entry, fc_cache_stamp *stamp)
    bint fc_proxy_purge(fc_proxy *proxy, fc_purge kind, fc_slice text, bint soft)

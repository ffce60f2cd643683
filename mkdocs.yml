# `make docs` builds the site. tools/mkdocs_hooks.py adds the generated reference and the pages from outside docs/.
site_name: fastcore
site_dir: build/site
use_directory_urls: false
hooks: [tools/mkdocs_hooks.py]
theme:
  name: material
  font: false
  features: [navigation.tabs, navigation.sections, content.code.copy]
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
markdown_extensions:
  - pymdownx.superfences
  - toc: {permalink: true}
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src, src/client]
          options:
            allow_inspection: false  # The stubs have both the types and the docstrings.
            show_source: false
            show_root_toc_entry: false
            separate_signature: true
            show_signature_annotations: true
            merge_init_into_class: true
            inherited_members: true
            members_order: source
            docstring_options: {warnings: false, returns_multiple_items: false, returns_named_value: false}
extra:
  api_modules:
    - fastcore.cache
    - fastcore.hashing
    - fastcore.hooks
    - fastcore.http
    - fastcore.jobindex
    - fastcore.limiter
    - fastcore.lsm
    - fastcore.metrics
    - fastcore.reactor
    - fastcore.resp
    - fastcore.sharedcache
    - fastcore.shm
    - fastcore.skiplist
    - fastcore.timers
    - fastcore.wal
    - fastcore.websocket
    - fastcore.worker
    - fastcore_client
    - fastcore_client.testing
nav:
  - Overview:
      - index.md
      - installation.md
      - platforms.md
      - Tutorial: tutorial.md
      - development.md
      - up.md
      - problems.md
      - backup.md
      - console.md
      - troubleshooting.md
      - changelog.md
  - Gateway:
      - gateway/index.md
      - Tutorial: gateway/tutorial.md
      - Migration:
          - gateway/migration/nginx.md
          - gateway/migration/kong.md
          - gateway/migration/traefik.md
      - How-to guides:
          - gateway/listeners.md
          - gateway/tls.md
          - gateway/authentication.md
          - gateway/consumers.md
          - gateway/usage.md
          - gateway/forward-auth.md
          - gateway/ip-filter.md
          - gateway/limits.md
          - gateway/discovery.md
          - gateway/health.md
          - gateway/buffering.md
          - gateway/overload.md
          - gateway/splitting.md
          - gateway/mirroring.md
          - gateway/http2.md
          - gateway/cache.md
          - gateway/static.md
          - gateway/internal-redirects.md
          - gateway/compression.md
          - gateway/transformations.md
          - gateway/json-transforms.md
          - gateway/hooks.md
          - gateway/fleet.md
          - gateway/redis.md
          - gateway/explain.md
          - gateway/reload.md
          - gateway/console.md
          - gateway/admin.md
          - gateway/monitoring.md
          - gateway/tracing.md
      - Reference:
          - gateway/configuration.md
          - gateway/routing.md
          - gateway/groups.md
          - gateway/protocol.md
      - Guarantees: gateway/guarantees.md
  - Task queue:
      - tasks/index.md
      - Tutorial: tasks/tutorial.md
      - How-to guides:
          - tasks/sdk.md
          - tasks/asyncio.md
          - tasks/workflows.md
          - tasks/schedules.md
          - tasks/worker.md
          - tasks/hooks.md
          - tasks/django.md
          - tasks/testing.md
          - tasks/postgres.md
          - tasks/operations.md
          - tasks/control.md
          - tasks/monitoring.md
          - tasks/grpc.md
          - tasks/faktory.md
          - tasks/celery.md
          - tasks/celery-reference.md
      - Reference:
          - tasks/configuration.md
          - tasks/protocol.md
      - Guarantees: tasks/guarantees.md
  - Real-time:
      - realtime/index.md
      - Tutorial: realtime/tutorial.md
      - How-to guides:
          - realtime/streams.md
          - realtime/authentication.md
          - realtime/channels.md
          - realtime/transports.md
          - realtime/backend.md
          - realtime/django.md
          - realtime/fastapi.md
          - realtime/collab.md
          - realtime/collab-nodes.md
          - realtime/demos.md
          - realtime/operations.md
          - realtime/redis.md
          - realtime/high-availability.md
          - realtime/control.md
          - realtime/monitoring.md
          - realtime/refusals.md
          - realtime/migrate-centrifugo.md
          - realtime/migrate-channels.md
      - Reference:
          - realtime/configuration.md
          - realtime/python.md
          - realtime/protocol.md
      - Guarantees: realtime/guarantees.md
  - Key-value store:
      - kv/index.md
      - Tutorial: kv/tutorial.md
      - How-to guides:
          - kv/replicated.md
          - kv/cluster.md
          - kv/grow.md
          - kv/access-control.md
          - kv/consistency.md
          - kv/leaderless.md
          - kv/memory.md
          - kv/monitoring.md
          - kv/key-browser.md
          - kv/operations.md
          - kv/migrate.md
          - kv/backup.md
          - kv/repair.md
      - Reference:
          - kv/configuration.md
          - kv/runtime-settings.md
          - kv/compatibility.md
          - kv/cluster-clients.md
          - kv/databases.md
          - kv/notifications.md
          - kv/scripting.md
          - kv/clocks.md
          - kv/forwarding.md
          - kv/cluster-design.md
          - kv/raft.md
          - kv/peers.md
          - kv/performance.md
      - Guarantees: kv/guarantees.md
  - Toolkit:
      - toolkit/index.md
      - Data structures:
          - toolkit/cache.md
          - toolkit/hashing.md
          - toolkit/skiplist.md
          - toolkit/jobindex.md
          - toolkit/timers.md
      - Shared memory:
          - toolkit/shm.md
          - toolkit/sharedcache.md
          - toolkit/limiter.md
          - toolkit/metrics.md
      - Networking:
          - toolkit/worker.md
          - toolkit/http.md
          - toolkit/websocket.md
          - toolkit/resp.md
          - toolkit/reactor.md
      - Persistence and replication:
          - toolkit/lsm.md
          - toolkit/memtable.md
          - toolkit/wal.md
      - Storage engine:
          - storage/index.md
          - storage/operations.md
          - storage/store.md
          - storage/wal.md
          - storage/table.md
          - storage/manifest.md
          - storage/guarantees.md
  - Deployment:
      - deployment/index.md
      - deployment/container.md
      - deployment/compose.md
      - deployment/systemd.md
      - deployment/kubernetes.md
      - deployment/upgrade.md
      - deployment/checklist.md
      - deployment/sizing.md
      - deployment/scaling.md
      - Runbooks:
          - deployment/runbooks/index.md
          - deployment/runbooks/common.md
          - deployment/runbooks/gateway.md
          - deployment/runbooks/tasks.md
          - deployment/runbooks/realtime.md
          - deployment/runbooks/kv.md
  - Operations:
      - command-line.md
      - gunicorn.md
      - logging.md
      - statsd.md
      - tracing.md
      - security.md
      - tls.md
      - secrets.md
      - redis.md
      - limits.md
  - Development:
      - contributing.md
      - architecture.md
      - shared-memory.md
      - testing.md
      - releasing.md
      - benchmarks.md
      - performance-limits.md
      - profiling.md
      - dependencies.md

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
          paths: [src]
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
    - fastcore.channels
    - fastcore.durable
    - fastcore.fanout
    - fastcore.hashing
    - fastcore.hooks
    - fastcore.http
    - fastcore.jobindex
    - fastcore.keyspace
    - fastcore.limiter
    - fastcore.limiter.redis
    - fastcore.logformat
    - fastcore.lsm
    - fastcore.metrics
    - fastcore.raft
    - fastcore.reactor
    - fastcore.resp
    - fastcore.sharedcache
    - fastcore.shm
    - fastcore.skiplist
    - fastcore.tasks
    - fastcore.tasks.testing
    - fastcore.timers
    - fastcore.wal
    - fastcore.websocket
    - fastcore.worker
    - fastcore.wsgi
nav:
  - Overview:
      - index.md
      - installation.md
      - changelog.md
  - Gateway:
      - gateway/protocol.md
  - Task queue:
      - tasks/protocol.md
  - Real-time:
      - realtime/protocol.md
  - Key-value store:
      - kv/raft.md
  - Toolkit:
      - toolkit/index.md
  - Operations:
      - command-line.md
      - gunicorn.md
      - logging.md
      - security.md
      - tls.md
      - secrets.md
      - limits.md
  - Development:
      - contributing.md
      - architecture.md
      - shared-memory.md
      - testing.md
      - benchmarks.md
      - dependencies.md

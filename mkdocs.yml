site_name: Meteora
site_description: A distributed key-value store in Python. Raft for agreement, RocksDB on disk, gRPC on the wire.
docs_dir: docs
site_dir: build/site
strict: true
use_directory_urls: false

theme:
  name: material
  # Nothing is loaded from outside hosts.
  font: false
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            show_source: false
            show_root_heading: true
            show_symbol_type_heading: true
            heading_level: 3
            members_order: source
            separate_signature: true
            show_signature_annotations: true
            inherited_members: false

hooks:
  - tools/docs_site.py

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences

nav:
  - Home: index.md
  - Programs:
      - Concepts: concepts.md
      - Python client: python-client.md
      - Nodes in your program: library.md
      - etcd's API: etcd.md
      - HTTP and JSON: http.md
      - Python reference: reference/python.md
      - gRPC reference: reference/wire.md
  - Operations:
      - Deployment: deployment.md
      - Configuration: configuration.md
      - Move from etcd: move-from-etcd.md
      - Failures and upgrades: operations.md
      - Monitoring: monitoring.md
      - See and undo: inspect.md
      - Backup and restore: backup.md
      - Security: security.md
      - Users and roles: auth.md
      - Limits: limits.md
      - Command reference: reference/commands.md
  - Internals:
      - Architecture: architecture.md
      - Guarantees: guarantees.md
      - Testing: testing.md
      - Performance: performance.md
      - Contributing: CONTRIBUTING.md
  - Changelog: CHANGELOG.md

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

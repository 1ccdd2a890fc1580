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
  - Tutorial: tutorial.md
  - Programs:
      - Concepts: concepts.md
      - Python client: python-client.md
      - Nodes in your program: library.md
      - etcd's API: etcd.md
      - HTTP and JSON: http.md
  - Operations:
      - Deployment: deployment.md
      - systemd: systemd.md
      - Docker and Compose: compose.md
      - Kubernetes: kubernetes.md
      - Sizing: sizing.md
      - Configuration: configuration.md
      - Move from etcd: move-from-etcd.md
      - Symptoms and cures: troubleshooting.md
      - Failures and members: operations.md
      - Upgrades: upgrades.md
      - Monitoring: monitoring.md
      - See and undo: inspect.md
      - Backup and restore: backup.md
      - Continuous backup: archive.md
      - Security: security.md
      - Users and roles: auth.md
      - Limits: limits.md
  - Reference:
      - Python: python-reference.md
      - Commands: reference/commands.md
      - gRPC: reference/wire.md
      - Releases: releases.md
  - Internals:
      - Architecture: architecture.md
      - Peer protocol: peer-protocol.md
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

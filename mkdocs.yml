# The website with all documents. `make docs` builds it with scripts/docs.
site_name: Ringkeep
docs_dir: build/docs/source
site_dir: build/docs/site
# The pages can be read without a web server.
use_directory_urls: false
theme:
  name: mkdocs
  # Would load scripts from another host.
  highlightjs: false
validation:
  nav:
    # The list of decisions links to each of them.
    omitted_files: ignore
  links:
    anchors: warn
    unrecognized_links: warn
nav:
  - Home: README.md
  - First steps:
      - Installation: docs/INSTALL.md
      - Tutorial: docs/guides/tutorial.md
      - Python: python/README.md
      - Node.js: node/README.md
      - Rust: docs/RUST.md
      - C and C++: docs/C.md
  - Guides:
      - Web frameworks: docs/guides/frameworks.md
      - Sessions, caches and other data: docs/guides/data.md
      - Background jobs: docs/guides/jobs.md
      - Limits, counters and locks: docs/guides/coordination.md
      - A chat: examples/chat/README.md
      - Deploying your application: docs/guides/deploying.md
      - The archive: docs/guides/archive.md
      - Backup and restore: docs/guides/backup.md
  - Concepts:
      - Strong or eventual?: docs/STRONG-OR-EVENTUAL.md
      - Concepts: docs/CONCEPTS.md
      - Guarantees: docs/GUARANTEES.md
  - Operations:
      - Operations: docs/OPERATIONS.md
      - Upgrades and rollbacks: docs/UPGRADES.md
      - Security: SECURITY.md
  - Reference:
      - API: docs/API.md
      - Command line: docs/CLI.md
      - Settings: docs/SETTINGS.md
      - Errors: docs/ERRORS.md
      - Metrics: docs/METRICS.md
      - Redis gateway: docs/REDIS.md
  - Development:
      - Architecture: ARCHITECTURE.md
      - Contributing: CONTRIBUTING.md
      - Known issues: docs/KNOWN_ISSUES.md
      - Benchmarks: docs/BENCHMARKS.md
      - Gaps in the tests: docs/internals/GAPS.md
      - Tests on Kubernetes: tests/kubernetes/README.md
      - Changelog: CHANGELOG.md
      - Decisions: docs/decisions/README.md
      - Formats: docs/internals/FORMATS.md
      - Promises and their tests: docs/internals/PROMISES.md
      - Edge cases: docs/internals/EDGE_CASES.md
      - How large can a ring be?: docs/internals/RING_SIZE.md
      - Verified parts: docs/internals/VERIFIED.md

version: 2

updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    groups:
      crates:
        update-types: [minor, patch]
    # These are pinned exactly, and updated by hand. See docs/internals/dependencies.md.
    ignore:
      - dependency-name: automerge
      - dependency-name: bincode
      - dependency-name: openraft
      - dependency-name: redb
      - dependency-name: sled

  - package-ecosystem: npm
    directory: /crates/service/vatra-console/console-dev
    schedule:
      interval: monthly
    groups:
      console-tools:
        patterns: ["*"]

  - package-ecosystem: pip
    directories: [/clients/python, /chaos-tests/clients]
    schedule:
      interval: monthly
    groups:
      python-tools:
        patterns: ["*"]

name: Nightly

on:
  schedule:
    - cron: "41 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    name: Simulator with new seeds
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
      - run: make sim
      # Each day since the Unix epoch has its own 5,000 seeds.
      - run: |
          first=$(($(date +%s) / 86400 * 5000))
          .ci/sim-builds.sh "$first" "$((first + 5000))"

  monitoring:
    name: Alerting rules and dashboard
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
      - run: make watch-check

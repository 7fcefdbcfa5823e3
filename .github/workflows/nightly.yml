name: Nightly

on:
  schedule:
    - cron: "41 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    name: All tests
    uses: ./.github/workflows/ci.yml

  seeds:
    name: Simulator with new seeds
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: make sim
      # Each day since the Unix epoch has its own 5,000 seeds.
      - run: |
          first=$(($(date +%s) / 86400 * 5000))
          .ci/sim-builds.sh "$first" "$((first + 5000))"

  delivery:
    name: Delivery with new seeds
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: make build
      # Each day since the Unix epoch has its own 200 seeds.
      - run: |
          first=$(($(date +%s) / 86400 * 200))
          DELIVERY_SEEDS="$first..$((first + 200))" cargo test --locked --test delivery

  chaos:
    name: Chaos scenarios on real processes
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The scenarios create network namespaces and mount file systems.
      options: --privileged --init --shm-size 1g
    env:
      # The commit of version 0.4.0, for the scenarios with mixed versions.
      PREVIOUS_RELEASE: "26fe2a08"
      # That release is built from the history, and Git refuses to read a checkout that another user owns.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: make chaos BASE="$PREVIOUS_RELEASE"
      # Each day since the Unix epoch has its own three seeds.
      - name: Run site-swarm with new seeds
        if: ${{ !cancelled() }}
        run: |
          first=$(($(date +%s) / 86400 * 3))
          status=0
          for seed in $(seq "$first" "$((first + 2))"); do
            target/release/vatra-chaos run site-swarm --backend netns --seed "$seed" \
              --report "chaos-out/site-swarm-$seed" || status=$?
          done
          exit "$status"
      # A run on real processes is not exactly reproducible, so keep its history and logs.
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: ${{ failure() }}
        with:
          name: chaos-out
          path: chaos-out/

  monitoring:
    name: Alerting rules and dashboard
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: make watch-check

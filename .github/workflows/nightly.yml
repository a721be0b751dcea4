# Everything that is too long for a commit, with new seeds. Each job's name has the command that repeats it.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  long:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command:
          - make test && make test-system
          - make e2e ARGS="--share 1/8"
          - make e2e ARGS="--share 2/8"
          - make e2e ARGS="--share 3/8"
          - make e2e ARGS="--share 4/8"
          - make e2e ARGS="--share 5/8"
          - make e2e ARGS="--share 6/8"
          - make e2e ARGS="--share 7/8"
          - make e2e ARGS="--share 8/8"
          - make chaos PROFILE=release ARGS="--duration 1h"
          - make chaos ARGS="--duration 20m --seed ${PROPTEST_RNG_SEED}1"
          - make chaos ARGS="--duration 10m --upgrade"
          - tools/setup build && tools/with-env cargo run --locked --release --package sim -- --from "$PROPTEST_RNG_SEED" --count 200
          - tools/setup system && tools/object-store/run all make test-system ARGS="'e2e::it object_store::'"
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 240
    env:
      PROPTEST_RNG_SEED: ${{ github.run_id }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: { fetch-depth: 0 }
      - uses: ./.github/actions/prepare
        with: { cache: system }
      - run: rustup target add aarch64-unknown-linux-gnu x86_64-pc-windows-gnu aarch64-apple-darwin
      - run: echo "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
      - run: ${{ matrix.command }}
      - if: always()
        uses: ./.github/actions/reports
        with:
          name: ${{ strategy.job-index }}

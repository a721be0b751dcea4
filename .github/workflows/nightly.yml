name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: tools/setup build
      # After a failure, prints its seed and the command that reproduces it.
      - run: tools/with-env cargo test --release --package sim
      - run: tools/with-env cargo test --release --package cache-node --lib -- --ignored simulation
  # Upgrades from the first release to this version and rolls back, during pulls. Builds the first release from its commit.
  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: make e2e ARGS=no_pull_fails_while_nodes_are_upgraded_one_by_one_and_taken_back

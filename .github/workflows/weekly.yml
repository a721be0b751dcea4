# Shows that .ci/run works from an empty cache, within its budget.
name: weekly
on:
  schedule:
    - cron: "43 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  cold:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: { fetch-depth: 0 }
      - uses: ./.github/actions/prepare
      - run: .ci/run
      - if: always()
        uses: ./.github/actions/reports
        with: { name: cold }

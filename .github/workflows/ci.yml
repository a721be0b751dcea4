# The steps of .ci/run, side by side. All jobs run on Debian 12, because the tests use its containerd, podman and skopeo.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  lint:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: ./.github/actions/prepare
        with: { cache: lint }
      - run: make lint
      - run: make site

  # Without Go and micromamba, which make test must not need.
  test:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # For podman.
      options: --init --privileged
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: ./.github/actions/prepare
        with: { cache: test, micromamba: "false" }
      - run: make test
      - if: always()
        uses: ./.github/actions/reports
        with: { name: test }

  system:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns=host --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: { fetch-depth: 0 }
      - uses: ./.github/actions/prepare
        with: { cache: system }
      - run: make test-system
      - if: ${{ !cancelled() }}
        run: make chaos ARGS="--seed 2 --duration 1m"
      - if: ${{ !cancelled() }}
        run: make e2e ARGS="--share auto"
      - if: always()
        uses: ./.github/actions/reports
        with: { name: system }

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: EmbarkStudios/cargo-deny-action@91bf2b620e09e18d6eb78b92e7861937469acedb # v2.0.17

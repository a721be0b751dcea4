name: ci
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    # Debian 12, because the tests were written for its containerd, podman and skopeo. As root, to start a test cluster.
    container:
      image: rust:1.95-bookworm
      options: --privileged --cgroupns=host
    timeout-minutes: 90
    env:
      # On the runner's own disk, because the test cluster's nodes create overlays, which cannot be on the container's overlay.
      KUIK_CACHE: /__w/kuik-cache
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: /__w/kuik-cache
          key: kuik-${{ runner.os }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', 'tools/*') }}
          restore-keys: kuik-${{ runner.os }}-${{ runner.arch }}-
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2

name: prepare
description: Restores the tools and the built dependencies, and installs micromamba
inputs:
  cache:
    description: Name of the caches; jobs that install and build the same share one. Empty for none
    default: ""
  micromamba:
    description: Whether to install micromamba
    default: "true"
runs:
  using: composite
  steps:
    # On the runner's own disk, because the test cluster's nodes create overlays, which cannot be on the container's overlay.
    - run: |
        printf '%s\n' KUIK_CACHE=/__w/kuik-cache CARGO_INCREMENTAL=0 >>"$GITHUB_ENV"
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - if: inputs.cache != ''
      uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
      with:
        # Every tool has a version in its directory's name; the test clusters and cargo's target directory have none.
        path: /__w/kuik-cache/*-*
        key: tools-${{ inputs.cache }}-${{ hashFiles('tools/*', '!tools/xtask/**', 'Cargo.lock') }}
        restore-keys: tools-${{ inputs.cache }}-
    - if: inputs.cache != ''
      uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
      with:
        path: |
          /usr/local/cargo/registry
          /__w/kuik-cache/target/*/build
        key: dependencies-${{ inputs.cache }}-${{ hashFiles('Cargo.toml', 'Cargo.lock', 'rust-toolchain.toml') }}
    - if: inputs.micromamba == 'true'
      uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3
      with:
        init-shell: none

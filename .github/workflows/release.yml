# A tag such as v1.2.3 runs the tests, then publishes the signed image for amd64 and arm64 and the signed chart, both under
# this repository's name, and a release with the files of `make package` and an SBOM. Last, it installs the chart.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  REGISTRY_HOST: ghcr.io

defaults:
  run:
    shell: bash

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  long-tests:
    uses: ./.github/workflows/nightly.yml

  programs:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # The programs link Debian 12's libraries, which the image contains.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - name: Check that the tag matches the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make build
      - run: for program in bin/*; do "$program" --version; done
      - name: Build the packages
        run: tools/package-programs bin dist
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4
        with:
          name: packages-${{ matrix.architecture }}
          path: dist/
          retention-days: 1
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4
        with:
          name: programs-${{ matrix.architecture }}
          path: bin/
          if-no-files-found: error
          retention-days: 1

  plugins:
    strategy:
      matrix:
        include:
          - { platform: darwin-arm64, runner: macos-15 }
          - { platform: darwin-amd64, runner: macos-15-intel }
          # Not every Windows has the runtime library of Visual C++.
          - { platform: windows-amd64, runner: windows-2025, flags: -C target-feature=+crt-static }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      RUSTFLAGS: ${{ matrix.flags }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: KUIK_COMMIT=${GITHUB_SHA::8} cargo install --locked --path kuik --bin kubectl-kuik --root plugin
      - run: plugin/bin/kubectl-kuik version
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4
        with:
          name: programs-${{ matrix.platform }}
          path: plugin/bin/
          if-no-files-found: error
          retention-days: 1

  # On the runner itself, because a container has no systemd.
  services:
    needs: programs
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: packages-${{ matrix.architecture }}
          path: dist
      - run: sudo packaging/try-services dist/kuik_*.deb

  files:
    needs: [programs, plugins]
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: ./.github/actions/prepare
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          pattern: programs-*
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          pattern: packages-*
          merge-multiple: true
          path: dist
      - name: Build the image, the chart and the krew manifest
        run: |
          tools/setup package
          tools/package-release --image "$REGISTRY_HOST/${GITHUB_REPOSITORY,,}" \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" \
            --programs amd64=programs-amd64 --programs arm64=programs-arm64 \
            --plugin darwin-arm64=programs-darwin-arm64/kubectl-kuik --plugin darwin-amd64=programs-darwin-amd64/kubectl-kuik \
            --plugin windows-amd64=programs-windows-amd64/kubectl-kuik.exe \
            --label org.opencontainers.image.source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label org.opencontainers.image.revision="$GITHUB_SHA" dist
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4
        with: { name: dist, path: dist/, retention-days: 1 }

  publish:
    needs: [tests, long-tests, services, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # For signatures without a key.
      id-token: write
    env:
      GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: dist
          path: dist
      - uses: azure/setup-helm@b9e51907a09c216f16ebe8536097933489208112 # v4.3.0
        with:
          version: v3.19.0
      - uses: sigstore/cosign-installer@d58896d6a1865668819e1d91763c7751a165e159 # v3.9.2
      - name: Log in
        run: |
          # Writes Docker's configuration, which skopeo reads too.
          cosign login "$REGISTRY_HOST" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login "$REGISTRY_HOST" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Push and sign the image
        run: |
          name=$REGISTRY_HOST/${GITHUB_REPOSITORY,,}
          skopeo copy --all --retry-times 3 --digestfile digest \
            "oci-archive:dist/kube-image-keeper-${GITHUB_REF_NAME#v}.oci.tar" "docker://$name:${GITHUB_REF_NAME#v}"
          cosign sign --yes "$name@$(cat digest)"
      - name: Push and sign the chart
        run: |
          charts=$REGISTRY_HOST/${GITHUB_REPOSITORY_OWNER,,}/charts
          helm push dist/*.tgz "oci://$charts" 2>&1 | tee pushed
          cosign sign --yes "$charts/kube-image-keeper@$(sed -n 's/^Digest: //p' pushed)"
      - uses: anchore/sbom-action@e11c554f704a0b820cbf8c51673f6945e0731532
        with:
          file: Cargo.lock
          output-file: dist/sbom.spdx.json
          upload-artifact: false
          upload-release-assets: false
      - name: Create the release
        run: |
          (cd dist && sha256sum sbom.spdx.json >>SHA256SUMS && sha256sum --check SHA256SUMS)
          # A version with a hyphen must not become the latest release, from which scripts download.
          prerelease=$([[ $GITHUB_REF_NAME = *-* ]] && echo true || echo false)
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --prerelease="$prerelease" dist/*

  # GitHub Pages has only the manual of the latest release.
  site:
    needs: publish
    if: ${{ !contains(github.ref_name, '-') }}
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 15
    environment: github-pages
    permissions:
      contents: read
      pages: write
      id-token: write
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - uses: ./.github/actions/prepare
      - run: make site
        env:
          # The 404 page is served at any depth, so it cannot use relative links.
          MDBOOK_OUTPUT__HTML__SITE_URL: /${{ github.event.repository.name }}/
      - uses: actions/upload-pages-artifact@56afc609e74202658d3ffba0e8f6dda462b719fa # v3.0.1
        with: { path: target/site }
      - uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5

  # Fails while the packages are private, as they are after the first release: make them public, and run this job again.
  install:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: azure/setup-helm@b9e51907a09c216f16ebe8536097933489208112 # v4.3.0
        with:
          version: v3.19.0
      - uses: helm/kind-action@a1b0e391336a6ee6713a0583f8c6240d70863de3 # v1.12.0
      - run: |
          helm install kube-image-keeper "oci://$REGISTRY_HOST/${GITHUB_REPOSITORY_OWNER,,}/charts/kube-image-keeper" \
            --version "${GITHUB_REF_NAME#v}" --namespace kuik-system --create-namespace --wait --timeout 10m
          helm test kube-image-keeper --namespace kuik-system --logs

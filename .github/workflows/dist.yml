# Builds the files of a release and attaches them to the run. It publishes no release.
name: dist

on:
  workflow_dispatch:

permissions:
  contents: read

# The checkout belongs to another user than the container's.
env:
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  dist:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The script installs Debian's packages, and runs the demo in a container.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/dist
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v4
        with:
          name: downloads
          path: target/downloads
          if-no-files-found: error

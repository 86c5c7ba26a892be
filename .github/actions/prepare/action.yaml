name: Prepare
description: Installs what the scripts in .ci need in the container rust:1.95-bookworm.
runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the steps run as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
        post-cleanup: none

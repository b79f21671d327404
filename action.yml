name: Install leaselock
description: Installs a release of the leaselock CLI, verifies its checksum, and puts it on PATH.
inputs:
  version:
    description: The release, such as 0.1.0. The default is the one that this action belongs to.
  sha256:
    description: >-
      The SHA-256 checksum of the runner's archive. The default is the one published with the release, which detects a
      corrupt download, but not a release that somebody has replaced.
  releases:
    description: The URL of a mirror, which has each release's files in a directory such as v0.1.0.
runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: ${{ inputs.version }}
        SHA256: ${{ inputs.sha256 }}
        RELEASES: ${{ inputs.releases || format('https://github.com/{0}/releases/download', github.action_repository) }}
      run: '"$GITHUB_ACTION_PATH/packaging/action.sh"'

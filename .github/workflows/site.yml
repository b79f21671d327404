# Publishes the documentation site on GitHub Pages. A manual run replaces the site with that of the chosen branch or tag.
name: site
on:
  # release.yml calls this workflow. A `release` trigger wouldn't fire, because a workflow's token creates the release.
  workflow_call:
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  # Build in a separate job, so that the dependencies' build scripts don't run with the right to publish.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .github/python-version
      - run: .github/install_rust.sh
      - run: ./test site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site

  deploy:
    needs: build
    runs-on: ubuntu-24.04
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v5
        id: deployment

name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-latest
    # The packages need a C library that is as new as that of this system.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: apt-get update && apt-get install -y gh python3-pip python3-venv
      - run: packaging/release --publish "$GITHUB_REF_NAME"
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

# Simulates new seeds every night. The output has the first seed, and the command that repeats each failure.
name: Soak

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    strategy:
      fail-fast: false
      matrix:
        target: [soak-plain, soak-membership]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: make ${{ matrix.target }}

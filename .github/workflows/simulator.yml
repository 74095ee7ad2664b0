# New seeds of the simulator can find a fault while the code does not change.
name: simulator

on:
  schedule:
    - cron: "13 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

# The checkout belongs to another user than the container's.
env:
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  simulator:
    name: ${{ matrix.kind }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.100-bookworm
    strategy:
      fail-fast: false
      matrix:
        # A seed's upper half selects the kind of run; see tests/simulator/README.md.
        include:
          - { kind: basic, upper: 0 }
          - { kind: transactions, upper: 1 }
          - { kind: repairs, upper: 2 }
          - { kind: mirrors, upper: 3 }
          - { kind: archive, upper: 4 }
          - { kind: deletions, upper: 5 }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo build --release --locked --package quire-simulator --bin sweep
      # Bits of the lower half turn on the journal, standbys and other scenarios, so many short ranges cover their combinations.
      - name: Run 4,000 new seeds
        shell: bash
        env:
          UPPER: ${{ matrix.upper }}
        run: |
          for _ in {1..160}; do
            echo "$(((UPPER << 32) + SRANDOM)) 25"
          done | xargs --verbose --max-args=2 --max-procs="$(nproc)" target/release/sweep | tee sweep.log
      - name: List the seeds that failed
        if: failure()
        run: grep '^sweep ' sweep.log | tee -a "$GITHUB_STEP_SUMMARY"

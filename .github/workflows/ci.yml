# A push or a pull request gets `.ci/run`. Each night, everything runs, with the tox matrix.
# actionlint accepts this file, but it has not yet run on GitHub Actions.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch: # as at night

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      runs: ${{ steps.list.outputs.runs }}
    steps:
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - name: List the options of each run
        id: list
        env:
          BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
        shell: bash
        # The change has at least the default's 20 commits, so that a push does not hide the failure of the one before.
        # A new branch has no earlier commit, and that of a forced push may be gone. Then the default base holds.
        run: |
          if [[ "$GITHUB_EVENT_NAME" = schedule || "$GITHUB_EVENT_NAME" = workflow_dispatch ]]; then
            parts=$(.ci/run --all --parts)
            runs=$(seq -f '--all --part %g' "$parts")
          elif commits=$(git rev-list --count --first-parent "$BASE..HEAD" 2>/dev/null) && ((commits > 20)); then
            runs="--base $BASE"
          else
            runs=""
          fi
          echo "runs=$(jq --raw-input . <<<"$runs" | jq --compact-output --slurp .)" >>"$GITHUB_OUTPUT"

  run:
    name: .ci/run ${{ matrix.options }}
    needs: plan
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        options: ${{ fromJSON(needs.plan.outputs.runs) }}
    # The tests need Debian's packages, and root for network namespaces.
    container:
      image: debian:12
      options: --privileged --init --shm-size 2g
    steps:
      - name: Install make and git
        run: |
          apt-get update
          apt-get install -y --no-install-recommends bzip2 ca-certificates curl git make procps
          git config --global --add safe.directory '*'
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the releases are commits, and the rotation counts commits
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install Python and Node.js
        run: |
          for version in 3.14 3.15; do
            micromamba create -y -q -p "/opt/python$version" -c conda-forge "python=$version" pip
            ln -s "/opt/python$version/bin/python$version" /usr/local/bin/
          done
          ln -s python3.15 /usr/local/bin/python3
          micromamba create -y -q -p /opt/node -c conda-forge nodejs=26
          ln -s /opt/node/bin/node /opt/node/bin/npm /usr/local/bin/
      - run: .ci/run ${{ matrix.options }}

  tox-matrix:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: |
            3.14
            3.15
      - run: make install
      - run: .venv/bin/tox -m matrix --skip-missing-interpreters false

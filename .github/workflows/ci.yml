name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: make test lint

  # On macOS, and with the newest Go. It also runs each night, because a new Go comes without a commit.
  test-elsewhere:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - run: make test

  vulncheck:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: make vulncheck

  targets:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      list: ${{ steps.targets.outputs.list }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: targets
        run: echo "list=$(.ci/run --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  nightly:
    needs: targets
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.targets.outputs.list) }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # The tests install Debian's packages, and need root for network namespaces, FUSE and Docker.
    container:
      image: buildpack-deps:bookworm
      # In a cgroup namespace whose root has processes, Docker could not limit memory.
      options: --privileged --init --cgroupns=host
      volumes:
        - /var/lib/docker # Docker cannot keep its layers on the container's own overlay
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests build the releases
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      # The runner mounts the host's socket at /var/run/docker.sock. The tests need an engine that shares
      # their files and their loopback, so it gets another socket.
      - name: Start Docker
        run: |
          apt-get -q update
          apt-get -q -y install docker.io docker-compose iproute2
          export DOCKER_HOST=unix:///run/ferry-docker.sock
          dockerd --host "$DOCKER_HOST" >/var/log/dockerd.log 2>&1 &
          timeout 60 sh -c 'until docker info >/dev/null 2>&1; do sleep 1; done' || { cat /var/log/dockerd.log; exit 1; }
      - name: Own the clone
        run: chown -R root .
      # Not in env, which the runner also gives to its own docker exec.
      - run: DOCKER_HOST=unix:///run/ferry-docker.sock make ${{ matrix.target }}
        timeout-minutes: 100 # before the limit of the job, so that the reports are kept
      - name: Keep the reports of a failure
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}-${{ github.run_attempt }}
          path: |
            build/prove
            build/*/failed
            /tmp/ferry-mutant-*
            !/tmp/ferry-mutant-*/tree
            **/testdata/fuzz
            **/testdata/rapid
          retention-days: 30

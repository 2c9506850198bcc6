# FerryMQ. `make` lists the everyday targets, and `make help-all` the others.

CLI       := cmd/ferry/internal/cli
VERSION   ?= $(shell sed -n 's/^var Version = "\(.*\)"/\1/p' $(CLI)/version.go)
COMMIT    := $(shell git describe --always --dirty --abbrev=12 --exclude='*' 2>/dev/null)
LDFLAGS   := -s -w -X github.com/ferrymq/ferrymq/$(CLI).Version=$(VERSION) -X github.com/ferrymq/ferrymq/$(CLI).Commit=$(COMMIT)
# The last release of each machine version, from version 1 on.
RELEASES  := a5fe9ad 80cf660b 3b8d04a4 0ea65b3a 0064380b d99f8c0c 88edaa1e 3226c39e f0fe39af c39d8892
RELEASED  := $(lastword $(RELEASES))
PROGRAMS  := $(RELEASES:%=build/released-%)
OLD       := $(lastword $(PROGRAMS))
OLD_ENV   := FERRY_RELEASED='$(abspath $(OLD))' FERRY_RELEASES='$(CURDIR)/$(subst $() ,:$(CURDIR)/,$(PROGRAMS))'
IMAGE     ?= ferrymq:local
FUZZTIME  ?= 1m
BENCH_OUT ?=
SEED      ?= 1
SEEDS     ?= 500
SIMTIME   ?= 20m
ROUNDS    ?= 3
BUDGET    ?= 1h
given      = $(filter command line environment,$(origin $1))
POWER     := $(if $(call given,ROUNDS),$(ROUNDS),200)
DRAWN     := $(if $(call given,SEED),$(SEED),$(shell echo $$(($$(od -An -N3 -tu4 /dev/urandom) + 2))))
MUTANTS   ?=
CELLS     ?=
PARALLEL  ?= 3
PLATFORMS ?=
ORDERS    ?=
TIMERS    ?=
export BENCH_OUT

# All targets compile alike, so that they share the compiled packages, also between copies of the
# source. The compiler is faster without debug information, and with fewer garbage collections.
# The Dockerfile has the same flags.
export GOFLAGS     := $(shell go env GOFLAGS) -trimpath -gcflags=all=-dwarf=false '-toolexec=env GOGC=400'
export CGO_ENABLED := 0

.DEFAULT_GOAL := help
.PHONY: help help-all run build static release lint test test-race test-race-long test-e2e test-tools test-all test-long test-overload test-overload-random test-overload-kept test-oslo test-frameworks test-rabbitmq test-console test-clients test-access test-release test-api test-rolling test-programs test-upgrade prove jepsen jepsen-features jepsen-secure jepsen-long jepsen-storage jepsen-shards test-power sim mutants mutants-fsm bench-failover bench-failover-secure false-election bench bench-peers bench-scale bench-backlog bench-dead-letters bench-timers demo shop orders image compose-test container-test test-chart build/helm precompile vulncheck fuzz clean

##@ Everyday

run: build ## start three nodes and the console; Ctrl-C stops them and deletes their data
	bin/ferry dev

test: ## the quick tests in memory, and three nodes that lose their leader; needs Go, bash and tar
	@scripts/test.sh test

lint: ## gofmt, vet and staticcheck, for all modules and build tags, and actionlint
	scripts/lint.sh

build: ## build bin/ferry
	go build -ldflags '$(LDFLAGS)' -o bin/ferry ./cmd/ferry

demo: build ## publish a real file, kill the leader on the way, account for every line
	go build -o bin/ferry-demo ./jepsen/demo
	bin/ferry-demo --ferry bin/ferry

shop: build ## watch a shop in the console and cause incidents; Ctrl-C audits it and deletes its data
	go build -o bin/ferry-orders ./examples/orders/harness
	bin/ferry-orders shop --ferry bin/ferry

orders: build ## run a shop of nine services on three nodes, kill some of both, and audit it (45 s)
	go build -o bin/ferry-orders ./examples/orders/harness
	bin/ferry-orders --ferry bin/ferry --seed $(SEED) $(if $(ORDERS),--orders $(ORDERS))

image: static ## build the image ferrymq:local with the Go of this machine
	scripts/container/image.sh ferry '$(IMAGE)'

clean: ## remove what was built
	rm -rf bin build

help: ## list these targets
help-all: ## list the other targets: releases, CI, faults and measurements
help help-all:
	@awk -v others=$(if $(filter help-all,$@),1,0) 'BEGIN {FS = ":.*## "} /^##@ / {section++} (section > 1) != others {next} \
		/^##@ / {printf "%s%s\n", gap, substr($$0, 5); gap = "\n"} \
		/^[a-z0-9-]+:.*## / {printf "  make %-" (others ? 21 : 8) "s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Releases

static: ## build build/image/ferry, static and without the fault suite, for the image
	@mkdir -p build/image
	GOOS=linux go build -tags slim -ldflags '$(LDFLAGS)' -o build/image/ferry ./cmd/ferry

release: ## build archives, Debian packages and checksums in build/release; VERSION=0.11.0, PLATFORMS=linux/amd64
	COMMIT='$(COMMIT)' scripts/release/build.sh '$(VERSION)' build/release $(PLATFORMS)

##@ CI

test-all: ## all that CI runs: the three levels and the other targets in .ci/run (Linux, root, Docker)
	.ci/run

test-race: ## make test with the race detector, except cluster, fsm and design; the long tests without it (C compiler)
	scripts/test.sh test-race

test-race-long: ## all of these with the race detector (nightly)
	scripts/test.sh test-race-long

test-e2e: ## real processes and disks, one package at a time, and a slice of the fault suite (Linux, root)
	scripts/test.sh test-e2e

test-tools: ## the tests of the fault suite itself, and the simulation (nightly; Linux, root)
	scripts/test.sh test-tools

test-console: ## the web console in Chromium, alerts and dashboard in Prometheus (installed from Debian if missing)
	scripts/test-console.sh

test-clients: ## adapters, the workers in examples, and boto3, Celery, HAProxy and the Go SDK of AWS (installed from Debian if missing)
	scripts/test-clients.sh

test-access: build $(OLD) ## TLS, users and rights with real processes (3 min; root)
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) go test -tags access -count=1 -vet=off -parallel 6 -timeout 15m ./jepsen/access

test-rolling: build $(OLD) ## upgrade a cluster of the last release under load, one node at a time, and go back
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) go test -tags e2e,upgrade -count=1 -vet=off -timeout 15m ./jepsen -run '^TestRollingUpgrade$$'

test-release: ## run the README in a fresh clone, and in a fresh Debian with the package and the archive (root)
	COMMIT='$(COMMIT)' scripts/release/build.sh '$(VERSION)' build/test-release linux/$$(go env GOHOSTARCH)
	scripts/release/test.sh build/test-release

test-api: ## compare the Go packages for users with those of the last release (installs apidiff)
	scripts/test-api.sh $(RELEASED)

compose-test: build ## docker compose up in a fresh clone: publish, kill the leader, lose nothing
	scripts/compose-test.sh

container-test: image ## the image in place of RabbitMQ and ElasticMQ, with their clients (installed from Debian if missing)
	FERRY_IMAGE='$(IMAGE)' scripts/container/test.sh
	FERRY_IMAGE='$(IMAGE)' scripts/container/grow.sh

test-chart: image build/helm ## lint and render the Helm chart, check all files for Kubernetes, and run the chart's containers in Docker
	FERRY_IMAGE='$(IMAGE)' scripts/test-chart.sh

build/helm: # go tool would ignore the flags above, and so compile the standard library again
	go build -C scripts/helm -ldflags '-s -w' -o '$(abspath $@)' helm.sh/helm/v4/cmd/helm

precompile: $(OLD) # fills the build cache for test-console and test-clients
	CGO_ENABLED=1 go list -export -test -race -tags console ./console >/dev/null
	for adapter in adapters/*/; do CGO_ENABLED=1 go list -C $$adapter -export -test -race ./... >/dev/null || exit; done

vulncheck: ## look for known vulnerabilities in the program, the packages and the adapters (nightly; asks vuln.go.dev)
	status=0; for module in . adapters/*/; do \
		go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 -C $$module ./... || status=1; \
	done; exit $$status

##@ Faults and long tests

prove: ## all that a release must pass, with a table of counts (root); one part: make prove-fuzz; SEED=n repeats a run
	@scripts/prove.sh

prove-%:
	@scripts/prove.sh $*

test-long: ## the long forms of tests that the three levels keep short (30 min)
	go test -tags long,invariants -timeout 1h -count=1 ./fsm ./fsm/modeltest
	CGO_ENABLED=1 go test -race -tags long -timeout 1h -count=1 ./cluster/store ./jepsen/logcheck ./jepsen/report
	CGO_ENABLED=1 go test -race -tags e2e,long -timeout 20m -count=1 ./jepsen -run '^TestUnderKills$$'
	go test -tags e2e,long -count=1 ./cmd/ferry/internal/cli -run '^TestOlderDataFoldersAreRecoveredWithTheOtherStore$$'
	CGO_ENABLED=1 go test -race -timeout 20m -count=1 ./jepsen/sim -run '^TestSeeds$$' -seeds 20
	go test -tags long -timeout 10m -count=1 ./jepsen/sim/replay
	go test -tags e2e,long -count=1 ./examples/orders/harness -run '^TestLive'
	go test -tags e2e,long -count=1 ./cmd/ferry -run '^TestAQuotaHoldsWithAKilledLeader$$'
	go test -tags e2e,long -count=1 ./cmd/ferry/internal/cli -run '^TestANodeThatWasKilledForMemoryStartsAgain$$'

test-overload: build $(OLD) ## fifteen overloads through the protocols, on nodes with 256 MiB (about 35 min; Linux, root); CELLS=follower/stall/amqp
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) go test -tags e2e,long -count=1 -v -timeout 90m ./jepsen/overload -run '^TestOverloads$$/$(CELLS)'

OVERLOAD = FERRY_BINARY='$(abspath $(or $(FERRY_BINARY),bin/ferry))' go test -tags e2e,long -count=1 -v -timeout 0 -parallel $(PARALLEL) ./jepsen/overload

test-overload-random: SEEDS = 10
test-overload-random: $(if $(FERRY_BINARY),,build) ## three random overloads for each of SEEDS seeds from SEED on, PARALLEL at a time (2 min each; root); CELLS=fan-out
	$(OVERLOAD) -run '^TestRandomOverloads$$/$(CELLS)' -seed $(SEED) -seeds $(SEEDS)

test-overload-kept: $(if $(FERRY_BINARY),,build) ## the random overloads that have once failed (root); CELLS=name
	$(OVERLOAD) -run '^TestKeptOverloads$$/$(CELLS)'

test-oslo: ## the calls and fanouts of oslo.messaging through a killed leader and a rolling restart (installed from Debian if missing)
	scripts/test-oslo.sh

test-frameworks: $(OLD) ## job frameworks through restarts, a killed leader, an upgrade and a held queue (root; in Debian 13); CELLS=upgrade/bunny
	$(OLD_ENV) scripts/debian13.sh scripts/test-frameworks.sh '$(CELLS)'

test-rabbitmq: ## compare SEEDS random AMQP programs with RabbitMQ 4, and through changes of the leader; move messages by shovel (root; in Debian 13)
	scripts/debian13.sh scripts/test-rabbitmq.sh $(DRAWN) $(SEEDS)

test-programs: SEEDS = 200
test-programs: build $(OLD) ## compare SEEDS random AMQP programs on this build and the last release (1 min)
	go test -c -tags e2e,upgrade -o build/programs.test ./jepsen/sim
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) GOGC=400 build/programs.test -test.run '^TestAMQPProgramsRunAsOnTheLastRelease$$' \
		-test.parallel 16 -test.timeout 1h -from $(SEED) -programs $(SEEDS) -avoid=$(or $(AVOID),true)

test-upgrade: test-upgrade-clusters test-upgrade-compatibility ## upgrade clusters of each release, and go back; clients of the last release; messages of 16 MiB

.PHONY: test-upgrade-clusters test-upgrade-compatibility
test-upgrade-clusters: build $(PROGRAMS)
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) go test -tags e2e,upgrade -count=1 -v -timeout 20m ./jepsen -run '^Test(RollingUpgrade|OlderReleasesAreUpgradedAllAtOnce)$$' -seed $(SEED)

test-upgrade-compatibility: build $(OLD)
	FERRY_BINARY='$(abspath bin/ferry)' $(OLD_ENV) go test -tags e2e,upgrade -count=1 -v -timeout 15m ./jepsen/overload -run '^TestLargeMessages'
	$(OLD_ENV) go test -tags e2e,upgrade -count=1 -v -timeout 15m ./cmd/ferry/internal/cli -run '^Test(ShardsOfTheLastReleaseAreUpgraded|OldClients(ReadWhatAMQPHasStored|EraseNothingThatIsNew))$$'

build/released-%: # the program of a release
	scripts/build-release.sh $* $@

jepsen: build $(OLD) ## break real clusters in 29 ways, under native, AMQP, SQS and SNS clients (root)
	bin/ferry jepsen run --set protocols --old-ferry $(OLD) --seed $(SEED) --budget 30m --dir build/jepsen

jepsen-features: build $(OLD) ## the same faults with the workloads of features, such as retries, topics and schedules (root)
	bin/ferry jepsen run --set features --old-ferry $(OLD) --seed $(SEED) --budget 30m --dir build/jepsen-features

jepsen-long: build $(OLD) ## the core and feature workloads for an hour: other seeds, longer faults, every pair of them
	bin/ferry jepsen run --old-ferry $(OLD) --seed $(SEED) --rounds $(ROUNDS) --time 20s --dir build/jepsen-long

jepsen-secure: build $(OLD) ## make jepsen with TLS and a user with a token (root)
	bin/ferry jepsen run --set protocols --secure --old-ferry $(OLD) --seed $(SEED) --budget 30m --dir build/jepsen-secure

jepsen-storage: build ## a backlog in files under two faults that overlap, with checks of resources (1 h; root); BUDGET=10m
	bin/ferry jepsen run --set storage --seed $(SEED) --rounds 100 --budget $(BUDGET) --dir build/jepsen-storage

jepsen-shards: build ## six unequal nodes with shards: faults that overlap, full disks, moves, checks of resources (1 h; root); BUDGET=20m
	bin/ferry jepsen run --set shards --seed $(SEED) --rounds 1000 --budget $(BUDGET) --dir build/jepsen-shards

test-power: build ## 200 power losses of all nodes, and 200 times bit rot, with a backlog (30 min; root); ROUNDS=n
	runs=$$((($(POWER) + 39) / 40)); \
	bin/ferry jepsen run --set backlog --nemesis power-loss-all,bit-rot --rounds $$runs --faults $$((($(POWER) + runs - 1) / runs)) \
		--rate 400 --seed $(DRAWN) --dir build/power

sim: ## simulate SEEDS clusters under faults, from SEED on; SEED=n without SEEDS replays one and prints its trace
	@mkdir -p build
	$(if $(if $(call given,SEEDS),,$(call given,SEED)),go run ./jepsen/sim/replay/play -seed $(SEED) -length 78s,\
		go test -c -o build/sim.test ./jepsen/sim && GOGC=400 build/sim.test -test.run '^TestSeeds$$' -test.timeout 0 \
		-test.parallel $$(nproc) -from $(SEED) -seeds $(SEEDS) -time $(SIMTIME) -length 78s)

mutants: ## apply known bugs to copies, one by one: each must be found (MUTANTS="03 12": some)
	go run ./jepsen/mutants -keep -seed $(SEED) $(MUTANTS)

mutants-fsm: ## those that Go tests must find, without a cluster
	go run ./jepsen/mutants -tests

fuzz: ## fuzz every target for FUZZTIME (1m)
	scripts/fuzz.sh '$(FUZZTIME)'

false-election: ## watch a busy cluster for ten minutes: its term must not change
	go test -tags e2e,long ./jepsen -count=1 -v -run '^TestNoFalseElection$$' -timeout 30m

##@ Measurements

bench-failover: ## kill and freeze leaders, and measure how long clients wait
	go test -tags e2e,long ./jepsen -count=1 -v -run '^TestGapAtLeader(Kill|Freeze)$$' -gap-kills 20 -gap-freezes 11

bench-failover-secure: build ## the same while 2,000 clients reconnect, with and without TLS and users (idle machine)
	FERRY_BINARY='$(abspath bin/ferry)' go test -tags access,gap -count=1 -v -timeout 20m ./jepsen/access -run '^TestGapWithTLS'

bench: build ## measure three processes on this machine; BENCH_OUT=file writes JSON
	bin/ferry bench suite $(if $(BENCH_OUT),--out '$(BENCH_OUT)')

bench-peers: ## measure FerryMQ beside NATS JetStream and RabbitMQ 4 on this machine (1 h; see scripts/peers/run)
	scripts/peers/run

bench-scale: build ## measure 3, 6 and 9 nodes with a tenth of a core each (4 min, as root); SCALE='--duration 10s --idle 0'
	bin/ferry bench scale $(SCALE)

bench-backlog: build ## measure a backlog of 5 GB in nodes of 512 MiB (10 min, 30 GB of disk space)
	bin/ferry bench backlog

bench-dead-letters: build ## measure 100,000 and a million dead letters in nodes of 256 MiB (5 min; Linux)
	FERRY_BINARY='$(abspath bin/ferry)' go test -tags e2e,long -count=1 -v -timeout 60m ./jepsen/overload -run '^TestNodesKeepRejectedLetters$$'

bench-timers: build ## how late a million timers arrive under a steady load (12 min); TIMERS='--n 100000 --window 60s'
	bin/ferry bench timers $(TIMERS)

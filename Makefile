# `make run`, `make demo` and `make test` need only Go. `make help` prints the comments that begin with ##.
GO       ?= go
FUZZTIME ?= 10s
SEED     ?=
SEEDS    ?=
SOURCE   ?= kagami
NODES    ?= 1
# CLUSTERS is how many integration tests run at once. A test run lists the tests that took longer than SLOW.
CLUSTERS ?= 3
SLOW     ?= 5s
TESTSUM  := gotest.tools/gotestsum@v1.13.0
LINT     := github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0
GOLINES  := github.com/golangci/golines@v0.16.0 --max-len=120 --base-formatter=gofmt --no-reformat-tags --no-chain-split-dots
VULN     := golang.org/x/vuln/cmd/govulncheck@v1.11.0
HELM     ?= $(GO) run helm.sh/helm/v4/cmd/helm@v4.3.2
RELEASER ?= $(GO) run github.com/goreleaser/goreleaser/v2@v2.17.0
VERSION  ?= $(shell git describe --tags --match 'v[0-9]*' --dirty 2>/dev/null || git describe --always --exclude '*' --dirty 2>/dev/null | sed 's/^/v0.0.0-g/')
BIN      := bin
TOOLS    := kafka-cluster-mirrors kafka-configs kafka-acls kafka-dump-log

# The Go tools need less CPU time without debug information and with fewer garbage collections. Stack traces and profiles
# work without it. The variable also reaches the builds that tests start, so that all share one cache.
DEBUG ?= $(filter release image,$(MAKECMDGOALS))
ifeq ($(DEBUG),)
export GOFLAGS := $(shell $(GO) env GOFLAGS) -gcflags=all=-dwarf=false '-toolexec=env GOGC=400'
endif

.PHONY: all help build run demo test test-full test-race test-race-gate compile-race test-gate test-rest test-extra test-integration check lint vulncheck format vet generate fuzz bench bench-all soak sick-nodes damage return-faults target-faults operator-seeds exactly-once flink-spark client-switch sim world world-days random promise chaos release release-files image test-image test-deploy test-kubernetes test-upgrade clean

all: build

## help: list the targets. CONTRIBUTING.md says which tests to run when.
help:
	@awk 'sub(/^## /, "") { name = ""; if (match($$0, /^[a-z-]+:/)) { name = substr($$0, 1, RLENGTH - 1); $$1 = "" } \
	  sub(/^ +/, ""); printf "%-17s %s\n", name, $$0 }' Makefile

# first_run warns of the compiler's silence, unless an earlier run has left the file $1.
first_run = @test -e $1 || echo 'The first run compiles $2, which takes some minutes. Later runs reuse the result.'

## build: bin/kagami, and links to it under the names of Kafka's tools. DEBUG=1 keeps the information for a debugger.
build:
	$(call first_run,$(BIN)/kagami,Kagami and its libraries)
	$(GO) build -ldflags '$(if $(DEBUG),,-w )-X kagami/node.version=$(VERSION)' -o $(BIN)/ ./cmd/kagami
	@for tool in $(TOOLS); do ln -sf kagami $(BIN)/$$tool && ln -sf kagami $(BIN)/$$tool.sh; done

## run: one node with no configuration: Kafka on :9094, admin on :9644, data in ./data.
##      FROM=HOST:9092 mirrors that cluster, and TOPICS=PATTERNS selects its topics.
run: build
	$(BIN)/kagami server $(if $(FROM),--mirror-from '$(FROM)') $(if $(TOPICS),--topics '$(value TOPICS)')

## demo: mirror, fail over and fail back between two local clusters.
##       SOURCE=kafka uses Apache Kafka as the source, and with TARGET=kafka as the standby too.
##       NODES=3 mirrors into three nodes and kills one of them.
##       LIVE=1 keeps mirroring with traffic and prints the address of the console.
##       REWIND=1 goes back to before a mistake on the source.
demo: build
ifeq ($(SOURCE),kafka)
	$(GO) run ./test/kafka/with $(BIN)/kagami demo --nodes=$(NODES) $(if $(LIVE),--live) $(if $(REWIND),--rewind) \
		--source-bootstrap={} --source-command={broker} $(if $(filter kafka,$(TARGET)),--target-bootstrap={target})
else
	$(BIN)/kagami demo --nodes=$(NODES) $(if $(LIVE),--live) $(if $(REWIND),--rewind)
endif

# gotest runs go test, and then lists the slow tests. The results of the last run of each target remain in $(BIN).
gotest = mkdir -p $(BIN) && $(GO) run $(TESTSUM) --jsonfile $(BIN)/$@.json --format-hide-empty-pkg $(SUMMARY) \
  --post-run-command '$(GO) run $(TESTSUM) tool slowest --threshold $(SLOW)' -- -vet=off

# go test starts packages in this order, so the slowest come first.
PACKAGES := ./test/world ./cmd/cli ./node ./test/scripted ./cluster/replica ./...

## test: unit tests, simulations, and complete nodes on virtual time, with a sample of the seeds and crash points
test: SUMMARY := --hide-summary=skipped
test:
	$(call first_run,$(BIN)/$@.json,Kagami and its tests)
	@$(gotest) -tags synctests -short -p 3 -timeout 0 $(TESTFLAGS) $(PACKAGES)

## test-full: the same tests with all of their seeds, crash points and variants
test-full:
	@$(gotest) -tags synctests -p 3 -parallel 4 -timeout 60m $(TESTFLAGS) $(PACKAGES)

# The code and the tests of these packages share no memory between goroutines, so the race detector would only slow them down.
SEQUENTIAL := kagami/fsm% kagami/test/sim% kagami/test/arch kagami/test/damage kagami/messages/%/gen \
  kagami/internal/security/keystore
# Neither do these tests, which repeat one sequence with a fault at each point, or give one goroutine a very large input.
SEQUENTIAL_TESTS := TestLogRecoversFromCrashAtEveryFileOperation TestCompactedLogSurvivesLossOfOneMetadataFile \
  TestHostileRequestsAllocateInProportionToTheirCost TestLargeStopRollsBackAllTopicsOrNone TestACLCommandsFitTheBus \
  TestKeysOfApacheKafkaAreNoNearMisses TestForgedLengthsCannotForceLargeAllocations

# This test of ./test/world only adds idle time to its neighbors.
IDLE := TestPointOutlivesAnHourWithoutAPartition

RACE_PACKAGES = $(filter-out $(SEQUENTIAL),$(shell $(GO) list ./...))

## test-race: test-full under the race detector, except those of sequential code, and with one seed of test/world
test-race:
	$(call race,$(RACE_PACKAGES))

define race
@export WORLD_SEED=2 WORLD_SEEDS=1 GORACE=atexit_sleep_ms=0; $(gotest) -tags synctests -race -p 3 -parallel 4 -timeout 20m \
  -skip '^$(call any_of,$(SEQUENTIAL_TESTS) $(IDLE) $2)$$' $(TESTFLAGS) $1
endef

# These take half of the time of test-race. The generated scenario and the tests of ./node run the same concurrent code.
GATE_RACE_PACKAGES = $(filter-out kagami/cmd/cli,$(RACE_PACKAGES))
SLOW_RACE_TESTS = $(filter-out TestGeneratedScenarios,$(call tests_in,$(wildcard test/world/*_test.go))) TestLogConformanceInMemory \
  TestCompactionSurvivesCrashAtSampledFileOperations TestCorruptAuxiliaryFilesAreRebuilt TestRenewKeepsBatchesAfterAnyDiskError \
  TestDamagedManifestNeverPassesForAnEarlierOne

## test-race-gate: the half of test-race that the landing gate runs
test-race-gate:
	$(call race,$(GATE_RACE_PACKAGES),$(SLOW_RACE_TESTS))

## compile-race: only compile what test-race-gate needs, at the lowest priority
compile-race:
	@nice -n 19 $(GO) list -tags synctests -race -test -export $(GATE_RACE_PACKAGES) >/dev/null

# tests_in returns the names of the tests in the files $1.
tests_in = $(filter-out TestMain,$(shell grep -hoE '^func (Test|Fuzz)[A-Za-z0-9_]+' $1 /dev/null | cut -c6-))
# any_of returns a regular expression that matches any of the words $1.
any_of = ($(shell echo $1 | tr ' ' '|'))

INTEGRATION_FILES = $(shell grep -rl --include='*_test.go' '^//go:build integration' .)
INTEGRATION_TESTS = $(call tests_in,$(INTEGRATION_FILES))
GATE              = $(shell sed 's/\#.*//' test/gate.txt)
GATE_FILES        = $(shell grep -l '^//go:build integration' $(addsuffix *_test.go,$(filter ./%,$(GATE))) /dev/null)
GATE_TESTS        = $(filter-out ./% -% $(patsubst -%,%,$(filter -%,$(GATE))),$(GATE) $(call tests_in,$(GATE_FILES)))
GATE_UNKNOWN      = $(filter-out $(INTEGRATION_TESTS) $(dir $(INTEGRATION_FILES)),$(GATE:-%=%))

# integration runs the integration tests named $1. On the wall clock, a node that waits for a CPU misses its heartbeats.
# So the server is compiled first, and -p 1 lets no other package be compiled or run beside a package's tests.
define integration
$(if $(GATE_UNKNOWN),$(error test/gate.txt lists what is neither an integration test nor a directory of them: $(GATE_UNKNOWN)))
$(GO) build -ldflags '-s -w' -o /dev/null ./cmd/kagami
@$(gotest) -tags integration,synctests -count=1 -p 1 -parallel $(CLUSTERS) -timeout 90m -run '^$(call any_of,$1)$$' $(TESTFLAGS) \
  $(sort $(dir $(shell grep -lE '^func $(call any_of,$1)\b' $(INTEGRATION_FILES))))
endef

## test-gate: the integration tests in test/gate.txt. They need a JDK 17, Maven, kcat, curl and OpenSSL.
test-gate:
	$(call integration,$(GATE_TESTS))

## test-rest: all other tests in files with the build tag "integration". They also need Chromium, npm, pip and Prometheus.
test-rest:
	$(GO) build -tags faultpoints -ldflags '-s -w' -o /dev/null ./cmd/kagami
	$(call integration,$(filter-out $(GATE_TESTS),$(INTEGRATION_TESTS)))

## test-integration: test-gate, and then test-rest
test-integration:
	$(MAKE) test-gate
	$(MAKE) test-rest

EXTRA_TESTS := TestClusterSurvivesNetworkIsolation TestProduceRecoversFromFullDisk TestClusterSurvivesFullDiskOnOneNode \
  TestJavaGroupSurvivesCoordinatorLoss TestJavaClassicGroupSurvivesMemberChanges TestCredentialsRotateUnderLoad \
  TestRevokedSourcePermissionInterruptsOnlyItsSync TestNothingIsCopiedFromWrongKafkaCluster TestRollingRestartEnablesEncryption

## test-extra: the integration tests that a variable enables or extends, and that have no target of their own. It needs root and ip.
test-extra:
	KAGAMI_CLUSTER_NAMESPACES=1 KAGAMI_DISK_FULL=1 KAGAMI_GROUPS_LONG=1 KAGAMI_SECURITY_LIVE=1 KAGAMI_SOURCE_PERMISSIONS=1 \
	  KAGAMI_OTHER_CLUSTER=1 KAGAMI_SECRETS_LONG=1 \
	  $(GO) test -vet=off -tags integration -count=1 -p 1 -parallel $(CLUSTERS) -timeout 90m -v -run '^$(call any_of,$(EXTRA_TESTS))$$' ./node ./test/e2e

## check: formatting, lint and the race detector
check: format lint test-race

## format: fail if a Go file is not formatted, or has a line over 120 columns that can be wrapped. FIX=1 corrects both.
format:
	@out=$$($(GO) run $(GOLINES) $(if $(FIX),--write-output,--list-files) \
	  $$(git ls-files --cached --others --exclude-standard '*.go')) || exit; \
	  if [ -n "$$out" ]; then echo "not formatted (run make format FIX=1):"; echo "$$out"; exit 1; fi

## vet: go vet, with the build tags of all tests
vet:
	$(GO) vet -tags integration,bench,soak,deploy,kubernetes,upgrade ./...

## lint: golangci-lint. The lowest priority lets it run beside tests on the wall clock.
lint:
	GOGC=400 GOMEMLIMIT=5GiB nice -n 19 $(GO) run $(LINT) run

## vulncheck: fail if the product can reach a known vulnerability. VULNDB=URL replaces Go's online database.
vulncheck:
	$(GO) run $(VULN) $(if $(VULNDB),-db '$(VULNDB)') ./cmd/kagami ./client/...

## generate: wire codecs, protobuf code and the configuration reference
generate:
	$(GO) generate ./...

## fuzz: each fuzz target in turn, for FUZZTIME (10s)
fuzz:
	@set -e; for f in $$(grep -rlE '^func Fuzz' --include='*_test.go' . | xargs -n1 dirname | sort -u); do \
	  for t in $$(grep -hoE '^func Fuzz[A-Za-z0-9_]*' $$f/*_test.go | sed 's/func //'); do \
	    echo "== $$f $$t"; $(GO) test -run '^$$' -fuzz "^$$t$$" -fuzztime $(FUZZTIME) $$f; done; done

## bench: three nodes against their performance targets, Apache Kafka and MirrorMaker 2. It needs an idle machine and
##        25 GB of disk. ROWS=produce,backlog selects rows, KAFKA=0 runs only Kagami, MB and BACKLOG_MB set the sizes, and
##        PROFILE=DIR saves the nodes' profiles and logs. test/bench/targets_test.go describes all settings.
##        The optional ROWS=scale mirrors up to 100,000 partitions with 13 GB of memory. SCALE=100,1000 sets its numbers
##        of topics, and SCALE_NODES=1 those of nodes.
bench:
	$(if $(PROFILE),mkdir -p $(PROFILE))
	$(foreach v,ROWS KAFKA MB RUNS BACKLOG_MB SECONDS STEADY FAILOVER ESTATE ESTATE_NODES SCALE SCALE_NODES SCALE_MB BASELINE,$(if $($v),KAGAMI_BENCH_$v=$($v))) $(if $(PROFILE),KAGAMI_BENCH_PROFILE=$(abspath $(PROFILE))) \
	  $(GO) test -vet=off -tags bench -count=1 -timeout 120m -v -run '^TestTargets$$' ./test/bench

## bench-all: every benchmark, which takes an hour or more
bench-all:
	$(GO) test -run '^$$' -bench . -benchmem ./fetch/... ./persistence/... ./cluster/... ./broker/...
	KAGAMI_BENCH_ROWS=all $(GO) test -tags bench -count=1 -timeout 150m -v ./test/bench/...

## soak: three nodes under load and random faults, for DURATION (60m; 168h is a week) at RATE MiB/s (16). SEED fixes the
##       random choices. It needs Linux, a JDK 17, Maven and 25 GB in TMPDIR, and for its disk faults root and loop
##       devices. FAULTS=cpu replaces the faults with CPU overload, under which no role may move back and forth.
soak:
	KAGAMI_SOAK_FAULTS=$(FAULTS) KAGAMI_SOAK_DURATION=$(DURATION) KAGAMI_SOAK_SEED=$(SEED) KAGAMI_SOAK_RATE=$(RATE) \
	  $(GO) test -vet=off -tags soak -count=1 -timeout 0 -v ./test/soak

## sick-nodes: nodes whose disk fails, hangs, is frozen or is filled, and cut links. It needs root and loop devices.
sick-nodes:
	$(GO) test -vet=off -tags integration -count=1 -parallel $(CLUSTERS) -timeout 30m -v -run '^TestSick' ./test/e2e

## damage: delete, truncate, zero and corrupt every file of a log at every crash point, and then every kind of file in the
##         data directory of real nodes
damage:
	KAGAMI_DAMAGE_ALL=1 $(GO) test -vet=off -tags integration -count=1 -p 1 -parallel 4 -timeout 0 -run '^TestDamage' ./test/damage ./test/e2e

## return-faults: kill Kagami, brokers and controllers during returns to Apache Kafka, abort in every state, and run SEEDS random faults from SEED on
return-faults:
	KAGAMI_TARGET_FAULTS=1 KAGAMI_RETURN_SEEDS=$(or $(SEEDS),30) KAGAMI_RETURN_SEED=$(or $(SEED),1) \
	  $(GO) test -vet=off -tags integration -count=1 -parallel 3 -timeout 120m -v -run '^TestReturn(Faults|SurvivesKill)' ./test/e2e

## target-faults: SEEDS runs with random faults, from SEED on, each of a few minutes: odd ones of a standing target that is also
##                administered, and even ones in the steps of a reversal. Also each administrative change by itself, a
##                target of Kafka 3.9, and its upgrade.
target-faults:
	KAGAMI_TARGET_FAULTS=1 KAGAMI_TARGET_SEEDS=$(or $(SEEDS),30) KAGAMI_TARGET_SEED=$(or $(SEED),1) \
	  $(GO) test -vet=off -tags integration -count=1 -timeout 180m -v -run '^TestTarget(Seeds|IsAdministered|MigrationToKafka39|IsUpgradedWhileItIsFed)$$' ./test/e2e

## operator-seeds: SEEDS runs, from SEED on, in which an operator meets disasters and mistakes, and only follows the status.
##                 Eight run at a time, with up to 12 Kafka brokers.
operator-seeds:
	KAGAMI_OPERATOR_SEEDS=$(or $(SEEDS),34) KAGAMI_OPERATOR_SEED=$(or $(SEED),1) \
	  $(GO) test -vet=off -tags integration -count=1 -parallel 8 -timeout 80m -v -run '^TestOperatorSeeds$$' ./test/e2e

EXACTLY_ONCE_RUNS := streams=20,streams39=10,lag=5,pipeline=5,connect=5

## exactly-once: kill Apache Kafka under exactly-once applications, fail over and check their results. RUNS=streams=2,lag=1
##               selects scenarios and counts, and SEED fixes the random choices. LATEST=1 fails over with --latest, which
##               shows that the checks fail without the consistent point.
exactly-once:
	KAGAMI_EXACTLY_ONCE_RUNS=$(or $(RUNS),$(EXACTLY_ONCE_RUNS)) KAGAMI_EXACTLY_ONCE_SEED=$(SEED) KAGAMI_EXACTLY_ONCE_LATEST=$(LATEST) \
	  $(GO) test -vet=off -tags integration -count=1 -timeout 0 -v -run '^TestExactlyOnceAcrossFailover$$' ./test/e2e

## flink-spark: restore Flink jobs and Spark queries on Kagami after a failover and a switchover. RUN=Spark selects tests.
flink-spark:
	KAGAMI_FLINK_SPARK=1 $(GO) test -vet=off -tags integration -count=1 -timeout 60m -v -run '^Test$(or $(RUN),(Flink|Spark))' ./test/e2e

## client-switch: switch running clients from Apache Kafka to Kagami, and compare the results with docs/reference/clients.md
client-switch:
	KAGAMI_CLIENT_SWITCH=1 $(GO) test -vet=off -tags integration -count=1 -timeout 20m -v -run '^TestRunningClientsSwitchToKagami$$' ./test/e2e

## sim: run the simulation for one seed (SEED=7), the first N seeds (SEEDS=20000), or N seeds starting
##      at SEED. A failing seed prints a minimal script for test/sim/testdata.
sim:
	KAGAMI_SIM_SEED=$(SEED) KAGAMI_SIM_SEEDS=$(or $(SEEDS),$(if $(SEED),1,1000)) $(GO) test -count=1 -timeout 0 ./test/sim/... ./fsm/cut

## world: generated scenarios for the whole product on virtual time: one seed (SEED=7), the first N (SEEDS=50), N from
##        one on (both), or the first 500, which take about 25 minutes on two cores. It ends with how often each step
##        ran and each rule had something to check, which go test prints only for the package in its directory.
world:
	WORLD_SEED=$(SEED) WORLD_SEEDS=$(or $(SEEDS),$(if $(SEED),1,500)) \
	  $(GO) -C test/world test -vet=off -tags synctests -count=1 -timeout 0 $(if $(SEED),$(if $(SEEDS),,-v)) -run '^TestGeneratedScenarios$$'

## world-days: three virtual days of light traffic and faults, over which memory, goroutines and disk use must be level
world-days:
	WORLD_SEED=$(SEED) WORLD_DAYS=1 \
	  $(GO) test -vet=off -tags synctests -count=1 -timeout 0 -v -run '^TestResourcesAreLevelOverDays$$' ./test/world

## random: random operator commands, damage and hostile responses between one node and three, on the wall clock. SEED and
##         SEEDS work as for world, and the default is the first 50 seeds.
random:
	KAGAMI_RANDOM_SEED=$(SEED) KAGAMI_RANDOM_SEEDS=$(or $(SEEDS),$(if $(SEED),1,50)) \
	  $(GO) test -tags integration -count=1 -timeout 0 -parallel $(CLUSTERS) -run '^TestRandomOperations$$' ./cmd/cli

## promise: check the status and the failover's report against an Apache Kafka source that changes at random. SEED and SEEDS
##          work as for world, and the default is the first 20 seeds.
promise:
	KAGAMI_PROMISE_SEED=$(SEED) KAGAMI_PROMISE_SEEDS=$(or $(SEEDS),$(if $(SEED),1,20)) \
	  $(GO) test -vet=off -tags integration -count=1 -timeout 0 -v -run '^TestWindowIsAPromiseAboutTheSource$$' ./cmd/cli

## chaos: random faults of real processes, and of the replicas of a partition. SEED and SEEDS work as for promise.
chaos: CHAOS_SEEDS = $(or $(SEEDS),$(if $(SEED),1,20))
chaos:
	KAGAMI_CHAOS_SEED=$(SEED) KAGAMI_CHAOS_SEEDS=$(CHAOS_SEEDS) KAGAMI_TORTURE_FIRST=$(SEED) KAGAMI_TORTURE_SEEDS=$(CHAOS_SEEDS) \
	  $(GO) test -vet=off -tags integration -count=1 -p 1 -timeout 0 -v \
	  -run '^(TestInvariantsHoldUnderRandomFaults|TestReplicasSurviveRandomFaults)$$' ./test/chaos ./cluster/replica

RELEASE_TAG = $(shell git tag --points-at HEAD 'v[0-9]*' 2>/dev/null)

## release: archives, deb and rpm packages and checksums in dist/. A commit without a version tag gets a snapshot version.
release: $(if $(RELEASE_TAG),latest-go)
	$(RELEASER) release --clean $(if $(RELEASE_TAG),,--snapshot)

# The binaries contain Go's standard library, so a tagged release needs its latest security fixes.
.PHONY: latest-go
latest-go:
	@have=$$($(GO) env GOVERSION); series=$${have%.*}; \
	  want=go$$($(GO) list -m -f '{{.Version}}' go@$${series#go}) || exit; \
	  if [ "$$have" != "$$want" ]; then echo "$$have is out of date; set GOTOOLCHAIN=$$want"; exit 1; fi

# GoReleaser calls this target for the generated files that it packages.
release-files: build
	rm -rf $(BIN)/release && mkdir -p $(BIN)/release/links $(BIN)/release/man $(BIN)/release/completions
	cp -RP $(foreach tool,$(TOOLS),$(BIN)/$(tool) $(BIN)/$(tool).sh) $(BIN)/release/links
	$(BIN)/kagami man $(BIN)/release/man && gzip -9n $(BIN)/release/man/*
	set -e; for shell in bash zsh fish; do $(BIN)/kagami completion $$shell > $(BIN)/release/completions/kagami.$$shell; done
	GO='$(GO)' deploy/packaging/notices.sh > $(BIN)/release/THIRD-PARTY-NOTICES.txt

CONTAINER ?= docker
IMAGE     ?= kagami:latest
GOARCH    ?= $(shell $(GO) env GOARCH)
CA_BUNDLE ?= $(firstword $(wildcard /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/cert.pem))
IMAGE_ROOT = $(BIN)/image/root

## image: the container image IMAGE for GOARCH, without a base image. It trusts the certificates in the file CA_BUNDLE,
##        by default those of this machine. CONTAINER=podman uses Podman instead of Docker.
image:
	$(if $(CA_BUNDLE),,$(error set CA_BUNDLE to a PEM file of CA certificates))
	rm -rf $(BIN)/image
	mkdir -p $(BIN)/image/state $(addprefix $(IMAGE_ROOT)/,etc/ssl/certs tmp usr/local/bin usr/share/doc/kagami var/lib)
	CGO_ENABLED=0 GOOS=linux $(MAKE) build DEBUG=1 GOARCH=$(GOARCH) BIN=$(IMAGE_ROOT)/usr/local/bin
	GO='$(GO)' deploy/packaging/notices.sh > $(IMAGE_ROOT)/usr/share/doc/kagami/THIRD-PARTY-NOTICES.txt
	cat '$(CA_BUNDLE)' > $(IMAGE_ROOT)/etc/ssl/certs/ca-certificates.crt
	printf 'root:x:0:0::/:/sbin/nologin\nkagami:x:65532:65532::/var/lib/kagami:/sbin/nologin\n' > $(IMAGE_ROOT)/etc/passwd
	printf 'root:x:0:\nkagami:x:65532:\n' > $(IMAGE_ROOT)/etc/group
	chmod -R u=rwX,go=rX $(BIN)/image && chmod 1777 $(IMAGE_ROOT)/tmp
	$(CONTAINER) build --platform linux/$(GOARCH) -f deploy/Dockerfile -t '$(IMAGE)' $(BIN)/image

## test-image: build the image with Podman, and run one node and a cluster from it. It needs podman and runc.
test-image:
	$(GO) test -vet=off -tags deploy -count=1 -timeout 30m -v -run '^TestImage' ./test/deploy

## test-deploy: lint the Helm chart, and run three nodes from its rendered configuration. HELM=helm uses an installed Helm.
test-deploy:
	HELM='$(HELM)' $(GO) test -vet=off -tags deploy -count=1 -timeout 60m -skip '^TestImage' ./test/deploy

# UPGRADE_FROM is the last release before this commit or, until there is one, the first commit with the present formats.
UPGRADE_FROM = $(or $(FROM),$(shell git describe --tags --match 'v[0-9]*' --abbrev=0 HEAD^ 2>/dev/null),72cb25c3)

## test-upgrade: three loaded nodes are upgraded one by one from the commit FROM, go back, and fail over as a mixed cluster.
##               FROM is the previous release by default. It needs a clone with that commit, a JDK 17 and Maven.
test-upgrade:
	rm -rf $(BIN)/earlier && mkdir -p $(BIN)/earlier/source
	git archive -o $(BIN)/earlier/source.tar '$(UPGRADE_FROM)' && tar -C $(BIN)/earlier/source -xf $(BIN)/earlier/source.tar
	$(GO) build -C $(BIN)/earlier/source -o ../kagami ./cmd/kagami && rm -r $(BIN)/earlier/source*
	KAGAMI_EARLIER_PROGRAM=$(abspath $(BIN))/earlier/kagami $(GO) test -vet=off -tags integration,upgrade -count=1 -timeout 30m -v -run '^TestUpgrade' ./test/e2e

KUBERNETES_TEST = $(GO) test -vet=off -tags integration,kubernetes -count=1 -timeout 90m -v -run '^TestKubernetes' ./test/e2e

## test-kubernetes: the Kubernetes guide on a temporary cluster, which needs root, cgroup v1, Debian and micromamba. With EXISTING=1 it
##                  uses a new namespace in the cluster of KUBECONFIG instead, which must be able to pull IMAGE and KAFKA_IMAGE (apache/kafka).
test-kubernetes:
ifeq ($(EXISTING),1)
	KAGAMI_KUBE_RUN= KAGAMI_KUBE_IMAGE='$(IMAGE)' KAGAMI_KUBE_KAFKA_IMAGE='$(KAFKA_IMAGE)' $(KUBERNETES_TEST)
else
	$(MAKE) image CONTAINER=true
	test/kubernetes/kube-with $(KUBERNETES_TEST)
endif

## clean: remove bin/ and dist/
clean:
	rm -rf $(BIN) dist

# Shortcuts for the checks in .ci/run; docs/develop/testing.md describes them.
.PHONY: build test lint check campaigns mutants dist

# The settings of a release and of .ci/run, so that all of them share one build cache.
export CGO_ENABLED := 0
export GOFLAGS += -trimpath

build:
	go build -o zeoraid ./cmd/zeoraid

test:
	go test ./...

lint:
	.ci/run build lint

# A sample of every check, or what STEPS selects: make check STEPS="full race soak"
check:
	.ci/run $(STEPS)

# The randomized tests at full length, which takes hours.
campaigns:
	RAIDSTORAGE_HISTORIES=100000 RAIDSTORAGE_KILLS=1000 RAIDSTORAGE_FAILOVER_HISTORIES=100 RAIDSTORAGE_UNDELETE_HISTORIES=500 \
	RAIDSTORAGE_CRASH_STATES=50000 RAIDSTORAGE_SOAK=1h RAIDSTORAGE_FUZZTIME=5m RAIDSTORAGE_RECOVERY_HISTORIES=96 RAIDSTORAGE_LATENT_FAULTS=100 \
	.ci/run full -k simulation histories plone crashes failover recovery kills soak fuzz orchestration system
	$(MAKE) mutants

# Lists the conditions of a random sample whose loss fails no test. It works in a clone of the last commit.
mutants:
	rm -rf .cache/mutants
	git clone --quiet . .cache/mutants
	go run -C .cache/mutants ./tests/mutation -sample 300 -budget 20s -seed $$(date +%Y%m%d)

dist:
	go run ./packaging

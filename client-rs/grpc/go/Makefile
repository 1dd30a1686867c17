# Checks the Go library with the oldest dependencies that it supports (go.mod) and the newest (newest.mod).
# Each uses its own Go from target/tools, or else the one on the PATH.
TARGET := $(abspath ../../../target)
GO ?= $(or $(wildcard $(TARGET)/tools/go/bin/go),go)
NEWEST_GO ?= $(or $(wildcard $(TARGET)/tools/go-newest/bin/go),go)
PACKAGES := ./...
# The tests mostly wait, so many run at once.
TEST = -vet=off -count=1 -parallel=24 -timeout=5m $(TESTFLAGS) $(PACKAGES)
# As in bench/harness/src/languages/go.rs, so that both use one build of grpc-go.
export CGO_ENABLED := 0
export LEASEHOLDD ?= $(TARGET)/debug/leaseholdd

.PHONY: lint cross test test-newest download-newest update-newest advisories generate

lint:
	! "$$($(GO) env GOROOT)/bin/gofmt" -l . 2>&1 | grep .
	$(GO) vet $(PACKAGES)

# Checks the clocks of the other systems. Their files stand alone, so grpc-go need not be compiled.
cross:
	GOOS=darwin $(GO) vet clock_unix.go clock_darwin.go
	GOOS=windows $(GO) vet clock_other.go

# Needs leaseholdd and leasehold-grpc from `cargo build`.
test:
	$(GO) test $(TEST)

# The race detector runs here, because these dependencies need a build of their own anyway.
test-newest:
	CGO_ENABLED=1 CC="$(CC)" $(NEWEST_GO) test -modfile=newest.mod -race $(TEST)

# Fails if Go is too old for them.
download-newest:
	$(NEWEST_GO) mod download -modfile=newest.mod

update-newest:
	$(NEWEST_GO) get -modfile=newest.mod google.golang.org/grpc@latest google.golang.org/protobuf@latest
	$(NEWEST_GO) mod tidy -modfile=newest.mod

# The versions in go.mod are only lower bounds, so this checks the newest. It works on a copy, because
# govulncheck does not accept -modfile.
advisories: COPY := $(TARGET)/tmp/go-advisories
advisories:
	rm -rf $(COPY) && mkdir -p $(COPY) && cp -r . $(COPY)
	cp newest.mod $(COPY)/go.mod && cp newest.sum $(COPY)/go.sum
	$(NEWEST_GO) -C $(COPY) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 $(PACKAGES)

generate:
	protoc -I.. --go_out=. --go-grpc_out=. leasehold.proto

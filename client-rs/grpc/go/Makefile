# Checks the Go library.
GO ?= go
PACKAGES := ./...
# The tests mostly wait, so many run at once.
TEST = -vet=off -count=1 -parallel=24 -timeout=5m $(TESTFLAGS) $(PACKAGES)
# As in bench/harness/src/languages/go.rs, so that both use one build of grpc-go.
export CGO_ENABLED := 0
export LEASEHOLDD ?= $(abspath ../../../target/debug/leaseholdd)

.PHONY: lint cross test test-race advisories generate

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

test-race:
	CGO_ENABLED=1 CC="$(CC)" $(GO) test -race $(TEST)

advisories:
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 $(PACKAGES)

generate:
	protoc -I.. --go_out=. --go-grpc_out=. leasehold.proto

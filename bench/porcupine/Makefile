# Uses the Go in target/tools, or else the one on the PATH.
GO ?= $(or $(wildcard $(abspath ../../target/tools/go/bin/go)),go)
export CGO_ENABLED := 0

.PHONY: lint

lint:
	! "$$($(GO) env GOROOT)/bin/gofmt" -l . 2>&1 | grep .
	$(GO) vet .

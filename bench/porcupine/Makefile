GO ?= go
export CGO_ENABLED := 0

.PHONY: lint

lint:
	! "$$($(GO) env GOROOT)/bin/gofmt" -l . 2>&1 | grep .
	$(GO) vet .

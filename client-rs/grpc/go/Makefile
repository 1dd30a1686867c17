# Checks the Go library without a network, against Debian's packages, which are not modules.
# Needs Go 1.22 or newer: in target/tools/go, or on the PATH.
TARGET := $(abspath ../../../target)
OUT ?= $(TARGET)/tmp/go-library
LIBRARIES ?= /usr/share/gocode
PACKAGES := leasehold leasehold/leaseholdtest
export PATH := $(TARGET)/tools/go/bin:$(PATH)
export GO111MODULE := off
export GOPATH := $(OUT):$(LIBRARIES)
export GOCACHE ?= $(TARGET)/tmp/go
export LEASEHOLDD ?= $(TARGET)/debug/leaseholdd

.PHONY: lint cross test generate gopath

lint: gopath
	! gofmt -l . | grep .
	go vet $(PACKAGES)

# Checks the clocks of the other systems. Their files stand alone, so grpc-go need not be compiled.
cross:
	GOOS=darwin go vet clock_unix.go clock_darwin.go
	GOOS=windows go vet clock_other.go

# Needs leaseholdd and leasehold-grpc from `cargo build`. The tests mostly wait, so many run at once.
test: gopath
	CGO_ENABLED=1 CC=$(CC) go test -race -vet=off -count=1 -parallel=16 -timeout=5m $(TESTFLAGS) $(PACKAGES)

generate:
	protoc -I.. --go_out=. --go-grpc_out=. leasehold.proto

gopath:
	@mkdir -p $(OUT)/src && ln -sfn $(CURDIR) $(OUT)/src/leasehold

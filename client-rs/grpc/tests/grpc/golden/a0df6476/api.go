// Every name that the library has gained since 40add644, with its type.
package main

import (
	"testing"

	"leasehold/leaseholdtest"
)

var _ func(t testing.TB, shards int) *leaseholdtest.Node = leaseholdtest.StartWithShards
var _ func() = new(leaseholdtest.Node).Pause
var _ func() = new(leaseholdtest.Node).Resume

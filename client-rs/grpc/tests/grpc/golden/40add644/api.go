// Every name that the library has gained since 647c72dd, with its type.
package main

import (
	"context"
	"time"

	"leasehold"
)

var _ func(ctx context.Context, key string, work func(context.Context, *leasehold.Lock) error, options ...leasehold.LockOption) error = new(leasehold.Client).Run

var _ *string = &new(leasehold.Config).AccessTokenFile

var _ func() error = new(leasehold.Lock).Abandon
var _ func() bool = new(leasehold.Lock).AtRisk
var _ func(ctx context.Context, value []byte) error = new(leasehold.Lock).Proclaim
var _ func() = new(leasehold.Lock).Progress
var _ func() <-chan struct{} = new(leasehold.Lock).WhenAtRisk

var _ func(value []byte) leasehold.LockOption = leasehold.Candidate
var _ func(d time.Duration) leasehold.LockOption = leasehold.LockDelay
var _ func(d time.Duration) leasehold.LockOption = leasehold.MinHold
var _ func(d time.Duration) leasehold.LockOption = leasehold.WithProgressTimeout

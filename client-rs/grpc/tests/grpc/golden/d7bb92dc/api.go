// Every exported name of the library, with its type. leasehold.proto covers the generated package.
package main

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	"google.golang.org/grpc"

	"leasehold"
	"leasehold/leaseholdtest"
	pb "leasehold/leaseholdv1"
)

var _ error = leasehold.ErrHeld
var _ error = leasehold.ErrLost
var _ error = leasehold.ErrReleased
var _ error = leasehold.ErrClosed
var _ error = leasehold.ErrUnavailable

var _ leasehold.Client
var _ func(ctx context.Context, config leasehold.Config) (*leasehold.Client, error) = leasehold.Connect
var _ func(ctx context.Context, name string, value []byte) (*leasehold.Lock, error) = new(leasehold.Client).Campaign
var _ func() error = new(leasehold.Client).Close
var _ func(ctx context.Context, key string) (*leasehold.Key, error) = new(leasehold.Client).Get
var _ func() string = new(leasehold.Client).GoString
var _ func(ctx context.Context, key string, options ...leasehold.LockOption) (*leasehold.Lock, error) = new(leasehold.Client).Lock
var _ func(ctx context.Context, name string, f func(leasehold.Observation) error) error = new(leasehold.Client).Observe
var _ func() string = new(leasehold.Client).String
var _ func(ctx context.Context, key string, options ...leasehold.LockOption) (*leasehold.Lock, error) = new(leasehold.Client).TryLock
var _ func(ctx context.Context, key, cursor string, f func(leasehold.Update) error) error = new(leasehold.Client).Watch
var _ func(ctx context.Context, prefix, cursor string, f func(leasehold.Update) error) error = new(leasehold.Client).WatchPrefix
var _ func(ctx context.Context, key string, work func(context.Context, *leasehold.Lock) error, options ...leasehold.LockOption) error = new(leasehold.Client).Run

var _ leasehold.Config
var _ *[]string = &new(leasehold.Config).Gateways
var _ **tls.Config = &new(leasehold.Config).TLS
var _ *string = &new(leasehold.Config).AccessToken
var _ *string = &new(leasehold.Config).Label
var _ *time.Duration = &new(leasehold.Config).TTL
var _ *time.Duration = &new(leasehold.Config).RetryTimeout
var _ *[]grpc.DialOption = &new(leasehold.Config).DialOptions
var _ *string = &new(leasehold.Config).AccessTokenFile

var _ leasehold.Error
var _ *string = &new(leasehold.Error).Code
var _ *string = &new(leasehold.Error).Message
var _ *bool = &new(leasehold.Error).OutcomeUnknown
var _ func() string = new(leasehold.Error).Error
var _ func() error = new(leasehold.Error).Unwrap
var _ *pb.Event = new(leasehold.Event)
var _ *pb.Holder = new(leasehold.Holder)
var _ *pb.Key = new(leasehold.Key)

var _ leasehold.Lock
var _ func() context.Context = new(leasehold.Lock).Context
var _ func() error = new(leasehold.Lock).Err
var _ func() uint64 = new(leasehold.Lock).Floor
var _ func() string = new(leasehold.Lock).GoString
var _ func() string = new(leasehold.Lock).Key
var _ func() error = new(leasehold.Lock).Release
var _ func() time.Duration = new(leasehold.Lock).Remaining
var _ func() []uint32 = new(leasehold.Lock).Slots
var _ func() string = new(leasehold.Lock).String
var _ func() uint64 = new(leasehold.Lock).Token
var _ func() error = new(leasehold.Lock).Abandon
var _ func() bool = new(leasehold.Lock).AtRisk
var _ func(ctx context.Context, value []byte) error = new(leasehold.Lock).Proclaim
var _ func() = new(leasehold.Lock).Progress
var _ func() <-chan struct{} = new(leasehold.Lock).WhenAtRisk

var _ leasehold.LockOption
var _ func(count, capacity uint32) leasehold.LockOption = leasehold.Permits
var _ func() leasehold.LockOption = leasehold.Shared
var _ func(value []byte) leasehold.LockOption = leasehold.Value
var _ func(value []byte) leasehold.LockOption = leasehold.Candidate
var _ func(d time.Duration) leasehold.LockOption = leasehold.LockDelay
var _ func(d time.Duration) leasehold.LockOption = leasehold.MinHold
var _ func(d time.Duration) leasehold.LockOption = leasehold.WithProgressTimeout

var _ leasehold.Observation
var _ **leasehold.Holder = &new(leasehold.Observation).Leader
var _ *bool = &new(leasehold.Observation).Vacant

var _ leasehold.Update
var _ *bool = &new(leasehold.Update).Reset
var _ *[]*leasehold.Key = &new(leasehold.Update).Keys
var _ *[]*leasehold.Event = &new(leasehold.Update).Events
var _ *string = &new(leasehold.Update).Cursor
var _ *bool = &new(leasehold.Update).Stale

var _ leaseholdtest.Node
var _ func(t testing.TB) *leaseholdtest.Node = leaseholdtest.Start
var _ func(t testing.TB, shards int) *leaseholdtest.Node = leaseholdtest.StartWithShards
var _ func() string = new(leaseholdtest.Node).Address
var _ func() *leasehold.Client = new(leaseholdtest.Node).Client
var _ func() = new(leaseholdtest.Node).Close
var _ func() leasehold.Config = new(leaseholdtest.Node).Config
var _ func(key string) = new(leaseholdtest.Node).Lose
var _ func() = new(leaseholdtest.Node).Pause
var _ func() = new(leaseholdtest.Node).Resume

package leasehold

import (
	"context"
	"time"
)

// lockContext checks the clock before it answers, because after a pause the caller may run before
// Client.maintain does. It exposes a standard context's channel and values, so derived contexts
// inherit the cause and need no goroutine.
type lockContext struct{ lock *Lock }

func (c lockContext) checked() context.Context {
	_ = c.lock.Err()
	return c.lock.ctx
}

func (c lockContext) Deadline() (time.Time, bool) { return time.Time{}, false }
func (c lockContext) Done() <-chan struct{}       { return c.checked().Done() }
func (c lockContext) Err() error                  { return c.checked().Err() }
func (c lockContext) Value(key any) any           { return c.checked().Value(key) }
func (c lockContext) String() string              { return "context of " + c.lock.String() }

// valuesOnly stands in for context.WithoutCancel, which needs Go 1.21.
type valuesOnly struct {
	context.Context
	values context.Context
}

func (c valuesOnly) Value(key any) any { return c.values.Value(key) }

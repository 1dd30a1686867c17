package leasehold

import "context"

// lockContext checks the clock before it answers, because after a pause the caller may run before
// Client.poll does. It exposes a standard context's channel and values, so derived contexts
// inherit the cause and need no goroutine.
type lockContext struct {
	context.Context
	lock *Lock
}

func (c lockContext) checked() context.Context {
	c.lock.Remaining()
	return c.Context
}

func (c lockContext) Done() <-chan struct{} { return c.checked().Done() }
func (c lockContext) Err() error            { return c.checked().Err() }
func (c lockContext) Value(key any) any     { return c.checked().Value(key) }
func (c lockContext) String() string        { return "context of " + c.lock.String() }

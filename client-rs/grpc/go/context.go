package leasehold

import "context"

// lockContext checks the clock before it answers, because after a pause the caller may run before
// Client.poll does. It exposes a standard context's channel and values, so derived contexts
// inherit the cause and need no goroutine.
type lockContext struct {
	context.Context
	cancel context.CancelCauseFunc
	lock   *Lock
}

// within returns a context that ends with ctx or with the lock.
func (l *Lock) within(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(l.cause()) })
	return lockContext{ctx, cancel, l}, func() {
		stop()
		cancel(nil)
	}
}

func (c lockContext) checked() context.Context {
	if c.lock.remaining() == 0 {
		c.cancel(c.lock.cause())
	}
	return c.Context
}

// used notes that the calling goroutine relies on the lock, unless it learns that its work must stop.
func (c lockContext) used() context.Context {
	c.lock.checkers.check(func() bool { return c.checked().Err() == nil })
	return c.Context
}

// Done is no check, because the long-lived goroutines of connection pools call it too.
func (c lockContext) Done() <-chan struct{} { return c.checked().Done() }
func (c lockContext) Err() error            { return c.used().Err() }
func (c lockContext) Value(key any) any     { return c.checked().Value(key) }
func (c lockContext) String() string        { return "context of " + c.lock.String() }

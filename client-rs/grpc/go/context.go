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
	stop := context.AfterFunc(l.ctx, func() { cancel(l.Err()) })
	return lockContext{ctx, cancel, l}, func() {
		stop()
		cancel(nil)
	}
}

func (c lockContext) checked() context.Context {
	if c.lock.Remaining() == 0 {
		c.cancel(c.lock.Err())
	}
	return c.Context
}

func (c lockContext) Done() <-chan struct{} { return c.checked().Done() }
func (c lockContext) Err() error            { return c.checked().Err() }
func (c lockContext) Value(key any) any     { return c.checked().Value(key) }
func (c lockContext) String() string        { return "context of " + c.lock.String() }

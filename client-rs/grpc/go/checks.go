package leasehold

import (
	"context"
	"time"
)

// A sharedCheck is one read of a key, for all who wait for it at a gateway.
type sharedCheck struct {
	done chan struct{}
	err  error
}

// sharedCheck is like check, but also takes the result of a read that is in progress, or has succeeded
// within the time fresh. The answer lists the key's waiters, so a read for each would take quadratic time.
func (g *gateway) sharedCheck(ctx context.Context, key string, timeout, fresh time.Duration) error {
	own := &sharedCheck{done: make(chan struct{})}
	if found, isShared := g.checks.LoadOrStore(key, own); isShared {
		other := found.(*sharedCheck)
		select {
		case <-other.done:
			return other.err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer close(own.done)
	if own.err = g.check(context.WithoutCancel(ctx), key, timeout); own.err != nil {
		fresh = 0
	}
	time.AfterFunc(fresh, func() { g.checks.Delete(key) })
	return own.err
}

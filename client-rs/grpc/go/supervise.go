package leasehold

import (
	"context"
	"slices"
	"time"
)

// supervise returns a context that is also cancelled if g is frozen or cut off from the cluster,
// which the gateway would simply wait out. A move costs a waiter its place in the queue, so g must
// fail to read the key both before and after another gateway or connection has read it.
func (c *Client) supervise(ctx context.Context, g *gateway, key string) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	interval := min(max(c.config.TTL/3, time.Second), 5*time.Second)
	timeout := min(max(c.config.TTL/5, time.Second), 3*time.Second) // less would fail on a busy machine
	isDown := func(err error) bool {
		e, failed := err.(*Error)
		return failed && e.kind == ErrUnavailable && e.Code != "too_many_in_flight" && ctx.Err() == nil
	}
	read := func(other *gateway) []*Error {
		if e, failed := other.check(ctx, key, timeout).(*Error); failed {
			c.gateways.replace(other)
			return []*Error{e}
		}
		c.gateways.prefer(other)
		return nil
	}
	// Most calls end before the first check, and so need no goroutine.
	checks := time.AfterFunc(interval, func() {
		for isWaiting := ctx.Err() == nil; isWaiting; isWaiting = sleep(ctx, interval) {
			if !isDown(g.sharedCheck(ctx, key, timeout, interval/2)) {
				continue
			}
			g.name.suspect.Store(true)
			c.gateways.replace(g)
			others := slices.DeleteFunc(c.gateways.all(), func(other *gateway) bool { return other == g })
			if len(others) > 0 && race(others, read) == nil && isDown(g.check(ctx, key, timeout)) {
				cancel()
			}
		}
	})
	return ctx, func() {
		checks.Stop()
		cancel()
	}
}

package leasehold

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

const firstPause = 50 * time.Millisecond

// longestPause limits the time between attempts to connect or call. gRPC's default backoff grows
// to two minutes, which would outlast a lock.
func (c *Client) longestPause() time.Duration { return min(c.config.TTL/15, time.Second) }

// retry makes an attempt at one gateway after another, while they fail with ErrUnavailable. For a
// patient call, the retry timeout restarts whenever a gateway is reached.
func (c *Client) retry(ctx context.Context, patient bool, attempt func(gateway) error) error {
	g, since, stay := c.gateways[c.preferred.Load()], time.Now(), false
	e, refusal := newError(ErrUnavailable, "deadline", "the request was not sent"), ""
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, c.longestPause()) {
		began, unknown := time.Now(), e.OutcomeUnknown
		if err := attempt(g); !errors.As(err, &e) {
			return err
		}
		e.OutcomeUnknown = e.OutcomeUnknown || unknown
		if e.answered {
			refusal = "; an earlier attempt was refused with " + e.Code
		} else if e.Code == "deadline" {
			e.Message += refusal
		}
		if e.kind != ErrUnavailable || ctx.Err() == context.Canceled {
			break
		}
		c.preferred.CompareAndSwap(g.index, c.after(g).index)
		if patient && e.sent {
			since = time.Now()
		}
		if time.Since(since) > c.config.RetryTimeout {
			break
		}
		if stay = e.askAgain && !stay; !stay { // never twice in a row
			g = c.after(g)
		}
		sleep(ctx, pause-time.Since(began))
	}
	return e.blame(ctx)
}

// hedge retries a repeatable call, and also moves on when an attempt is slow. That attempt keeps
// running, because a frozen gateway cannot be told from a slow network.
func hedge[T any](ctx context.Context, c *Client,
	attempt func(context.Context, gateway) (T, error)) (value T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var success atomic.Pointer[T]
	failures := make(chan error, 1)
	run := func(g gateway) {
		value, err := attempt(ctx, g)
		if err == nil {
			success.Store(&value)
			c.preferred.Store(g.index)
			cancel()
			return
		}
		select {
		case failures <- err:
		default: // one failure is enough to move on
		}
	}
	err = c.retry(ctx, false, func(g gateway) error {
		go run(g)
		select {
		case err := <-failures:
			return err
		case <-time.After(c.longestPause()):
		case <-ctx.Done():
		}
		return g.abandoned(ErrUnavailable, "deadline", "no answer")
	})
	if winner := success.Load(); winner != nil {
		return *winner, nil
	}
	return value, err
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-timer.Done()
	return ctx.Err() == nil
}

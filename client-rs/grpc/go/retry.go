package leasehold

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// retry makes an attempt at one gateway after another, while they fail with ErrUnavailable. For a
// patient call, the retry timeout restarts whenever a gateway is reached.
func (c *Client) retry(ctx context.Context, patient bool, attempt func(*gateway) error) error {
	g, since, stay := c.gateways.first(), time.Now(), false
	e, refusal := newError(ErrUnavailable, "deadline", "the request was not sent"), ""
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, c.pace.longestPause()) {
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
		if e.kind == ErrUnavailable && c.gateways.open.Err() != nil {
			e.kind, e.Code, e.Message = ErrClosed, "cancelled", errClosed().Message
		}
		if e.kind != ErrUnavailable || ctx.Err() == context.Canceled {
			break
		}
		if patient && e.reached {
			since = time.Now()
		}
		if time.Since(since) > c.config.RetryTimeout {
			break
		}
		if !e.wasSlow { // a round of all gateways takes one pause
			sleep(ctx, pause/time.Duration(len(c.gateways.all()))-time.Since(began))
		}
		stay = e.askAgain && !stay // never twice in a row
		g = c.gateways.next(g, stay)
	}
	return e.blame(ctx)
}

// hedge retries a repeatable call, and also moves on when an attempt is slow: to the next address,
// and to a new connection when it returns to this one. The slow attempt keeps running, because a
// frozen gateway cannot be told from a slow network.
func hedge[T any](ctx context.Context, c *Client,
	attempt func(context.Context, *gateway) (T, error)) (value T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var success atomic.Pointer[T]
	failures := make(chan error, 1)
	run := func(g *gateway) {
		defer g.use()()
		value, err := attempt(ctx, g)
		if err == nil {
			success.Store(&value)
			c.gateways.prefer(g)
			cancel()
			return
		}
		select {
		case failures <- err:
		default: // one failure is enough to move on
		}
	}
	err = c.retry(ctx, false, func(g *gateway) (err error) {
		// A round of all gateways takes at most two pauses, however many are frozen.
		share := 2 * c.pace.longestPause() / time.Duration(len(c.gateways.all()))
		slow := time.NewTimer(min(c.pace.patience(g), share))
		defer slow.Stop()
		go run(g)
		select {
		case err = <-failures:
		case <-slow.C:
			err = g.unanswered()
		case <-ctx.Done():
			return g.unanswered()
		}
		if errors.Is(err, ErrUnavailable) && ctx.Err() == nil {
			c.gateways.replace(g)
		}
		return err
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

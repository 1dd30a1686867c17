package leasehold

import (
	"context"
	"errors"
	"time"
)

// retry makes an attempt at one gateway after another, while they fail with ErrUnavailable. For a
// patient call, only an explicit retry timeout counts, and only while no gateway is reached.
func (c *Client) retry(ctx context.Context, patient bool, attempt func(*gateway) error) error {
	g, since := c.gateways.first(), time.Now()
	var stay, hasFollowed bool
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
		if patient && (e.reached || !c.limitsWaits) {
			since = time.Now()
		} else if time.Since(since) > c.config.RetryTimeout {
			break
		}
		if !e.wasSlow { // a round of all gateways takes one pause
			sleep(ctx, pause/time.Duration(len(c.gateways.all()))-time.Since(began))
		}
		stay = e.askAgain && !stay // never twice in a row
		if proven := c.gateways.provenSince(began); proven != nil && proven != g && !stay && !hasFollowed {
			g, hasFollowed = proven, true // only once, because it may fail for this key alone
		} else {
			g = c.gateways.next(g, stay)
		}
	}
	return e.blame(ctx)
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-timer.Done()
	return ctx.Err() == nil
}

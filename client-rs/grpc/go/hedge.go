package leasehold

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// maxScouts limits the calls of a client that search for a working gateway at full speed. If
// thousands of renewals did, they would turn a slow gateway into an overloaded one.
const maxScouts = 4

// hedge retries a repeatable call, and also moves on when an attempt is slow: to the next address,
// and to a new connection when it returns to this one. The slow attempt keeps running, because a
// frozen gateway cannot be told from a slow network.
func hedge[T any](ctx context.Context, c *Client,
	attempt func(context.Context, *gateway) (T, error)) (value T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	h := hedger{client: c, failures: make(chan error, 1)}
	defer h.stopScouting()
	var success atomic.Pointer[T]
	run := func(g *gateway, done func()) {
		defer done()
		value, err := attempt(ctx, g)
		if err == nil {
			success.Store(&value)
			c.gateways.prefer(g)
			cancel()
			return
		}
		select {
		case h.failures <- err:
		default: // one failure is enough to move on
		}
	}
	err = c.retry(ctx, false, func(g *gateway) error {
		go run(g, g.use())
		err := h.await(ctx, g)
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

// A hedger decides when one call of hedge moves on.
type hedger struct {
	client   *Client
	failures chan error
	isScout  bool
}

// await returns when an attempt has failed, the one at g has taken too long, or ctx has ended.
func (h *hedger) await(ctx context.Context, g *gateway) error {
	c, pause := h.client, h.client.pace.longestPause()
	share := 2 * pause / time.Duration(len(c.gateways.all())) // however many of them are frozen
	slow, overdue := time.NewTimer(min(c.pace.patience(g), share)), time.NewTimer(4*pause)
	defer slow.Stop()
	defer overdue.Stop()
	var scouts chan<- struct{} // nil until the attempt is slow
	for {
		select {
		case err := <-h.failures:
			return err
		case <-slow.C:
			if scouts = c.scouts; !h.isScout {
				continue
			}
		case scouts <- struct{}{}:
			h.isScout = true
		case <-overdue.C: // the scouts may be stuck on keys without a quorum
		case <-ctx.Done():
		}
		return g.unanswered()
	}
}

func (h *hedger) stopScouting() {
	if h.isScout {
		<-h.client.scouts
	}
}

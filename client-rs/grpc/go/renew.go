package leasehold

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// A validity comes from a grant or a renewal. Its times are on the client's clock.
type validity struct {
	renewAt, riskAt, endAt time.Duration
	failure                atomic.Value // why the latest attempt to renew it failed, as a string
}

// newValidity counts from before the request was sent. It ends a twentieth early, which is more
// than two ticks of Client.poll, so the context is cancelled while the lock is still valid.
func (l *Lock) newValidity(sent time.Duration, validFor *durationpb.Duration) *validity {
	d, ttl := validFor.AsDuration(), l.want.ttl
	if first := l.grant().ValidFor.AsDuration(); l.want.hasMinHold && first < ttl*4/5 {
		// The cluster allows no TTL as long as the minimum hold. An older gateway does not know that.
		d, ttl = min(d, first), first
		l.client.pace.fit(ttl, 0)
	}
	return &validity{renewAt: sent + d/3, riskAt: sent + ttl/2, endAt: sent + d - d/20}
}

// Progress reports that the work under a lock with [WithProgressTimeout] is not stuck. The grant
// counts as the first report. If renewals have stopped, a report before the loss resumes them.
//
// It takes no lock and allocates nothing. For other locks it has no effect.
func (l *Lock) Progress() { l.reported.Store(int64(time.Since(l.began))) }

// hasProgress reports whether the holder has earned a renewal.
func (l *Lock) hasProgress() bool {
	timeout := l.want.progressTimeout
	return timeout == 0 || time.Since(l.began)-time.Duration(l.reported.Load()) <= timeout
}

// tick ends the lock if its time is up, or starts a renewal if one is due.
func (l *Lock) tick(now time.Duration) {
	if !l.isDue(now) || l.remaining() == 0 {
		return
	}
	l.announceRisk()
	if l.hasProgress() && l.renewing.CompareAndSwap(false, true) {
		go l.renew(l.ctx, l.hasProgress)
	}
}

func (l *Lock) isDue(now time.Duration) bool { return now >= l.validity.Load().renewAt }

var errNoProgress = errors.New("no progress")

// renew replaces the validity, which cannot revive a cancelled context. While it is allowed to, it
// retries every refusal except a loss, because another gateway may still accept the call.
func (l *Lock) renew(ctx context.Context, isAllowed func() bool) {
	defer l.renewing.Store(false)
	old := l.validity.Load()
	v, err := hedge(ctx, l.client, func(ctx context.Context, g *gateway) (*validity, error) {
		sent := l.client.now()
		if !isAllowed() {
			return nil, errNoProgress
		}
		reply, err := invoke(ctx, g, g.Renew, &pb.RenewRequest{Handle: l.grant().Handle})
		if err == nil && reply.ValidFor == nil {
			err = g.stranger("a renewal without a validity")
		}
		if e, ok := err.(*Error); ok && e.kind == ErrLost {
			l.lose(e)
		} else if ok && ctx.Err() == nil {
			old.failure.Store(fmt.Sprintf(": %s: %s", e.Code, e.Message))
			e.kind = ErrUnavailable
		}
		return l.newValidity(sent, reply.GetValidFor()), err
	})
	if err == nil {
		l.validity.Store(v)
	}
}

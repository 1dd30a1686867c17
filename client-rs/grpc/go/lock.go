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

// A Lock is a granted lock, a leadership or a semaphore's permits. It is safe for concurrent use.
// Once it has ended, it never becomes valid again.
type Lock struct {
	client      *Client
	key         string
	grant       func() *pb.Grant // a function, so that no logger can reach the secret handle
	ctx         context.Context  // its cause is why the lock has ended
	cancel      context.CancelCauseFunc
	releaseOnce func() error
	validity    atomic.Pointer[validity]
	renewing    atomic.Bool
}

// A validity comes from a grant or a renewal. Its times are on the client's clock.
type validity struct {
	renewAt, endAt time.Duration
	failure        atomic.Value // why the latest attempt to renew it failed, as a string
}

// newValidity counts from before the request was sent. It ends a twentieth early, which is more
// than two ticks of Client.poll, so the context is cancelled while the lock is still valid.
func newValidity(sent time.Duration, validFor *durationpb.Duration) *validity {
	d := validFor.AsDuration()
	return &validity{renewAt: sent + d/3, endAt: sent + d - d/20}
}

// Key returns the lock's key.
func (l *Lock) Key() string { return l.key }

// Token returns the fencing token, which is higher than that of every earlier grant of the key.
func (l *Lock) Token() uint64 { return l.grant().Token }

// Floor returns the lowest fencing token that a resource must still accept after it has seen this
// lock's. It differs from Token only for shared locks and permits.
func (l *Lock) Floor() uint64 { return l.grant().Floor }

// Slots returns the numbers of a semaphore's granted permits, from 0. Fence each one separately.
func (l *Lock) Slots() []uint32 { return append([]uint32(nil), l.grant().Slots...) }

// String returns the key and the fencing token.
func (l *Lock) String() string {
	return fmt.Sprintf("lock %q with fencing token %d", l.key, l.Token())
}

// GoString is like String, so that %#v reads no field that a renewal changes.
func (l *Lock) GoString() string { return l.String() }

// Context returns a context that is cancelled when the lock is released or lost, and before its
// validity runs out. Its cause (see [context.Cause]) is the result of [Lock.Err]. It has the
// values of the context that acquired the lock, but not its deadline or cancellation.
//
// Its methods read the clock, so they report a loss immediately after a pause or a suspend.
// A context derived from it can take another 100 ms.
func (l *Lock) Context() context.Context { return lockContext{l.ctx, l} }

// Err returns nil while the lock is valid. After that, the error matches [ErrLost], [ErrReleased]
// or [ErrClosed].
func (l *Lock) Err() error {
	l.Remaining() // ends the lock if its time is up
	return context.Cause(l.ctx)
}

// Remaining returns how long the lock stays valid without another renewal, or 0 if it has ended.
func (l *Lock) Remaining() time.Duration {
	now, v := l.client.now(), l.validity.Load()
	if l.ctx.Err() != nil {
		return 0
	}
	if now >= v.endAt {
		failure, _ := v.failure.Load().(string)
		l.cancel(newError(ErrLost, "lease_lost", "%v was not renewed in time%s", l, failure))
	}
	return max(v.endAt-now, 0)
}

// Release cancels the lock's context, and then passes the lock to the next waiter. Stop the work
// that it protects first. Release takes at most 5 s; if it fails, the lock expires by itself.
//
// The error matches [ErrLost] or [ErrClosed] if the lock had already ended. Further calls return
// the same result.
func (l *Lock) Release() error { return l.releaseOnce() }

// release also asks the cluster to release a lost lock, which may still block its key.
func (l *Lock) release() error {
	l.end(newError(ErrReleased, "not_owner", "%v was released", l))
	ctx, cancel := context.WithTimeout(context.Background(), min(l.client.config.TTL, answerTimeout))
	defer cancel()
	_, err := hedge(ctx, l.client, func(ctx context.Context, g gateway) (any, error) {
		return invoke(ctx, g, g.Release, &pb.ReleaseRequest{Handle: l.grant().Handle})
	})
	if cause := l.Err(); !errors.Is(cause, ErrReleased) {
		return cause
	}
	if e, ok := err.(*Error); ok && e.kind == ErrLost && e.OutcomeUnknown {
		return nil // an earlier attempt may have released the lock
	} else if ok && e.kind == context.DeadlineExceeded {
		e.kind = ErrUnavailable // the caller has set no deadline
	}
	return err
}

// end ends the lock, unless it has ended before or its time is up.
func (l *Lock) end(cause error) {
	if l.Remaining() > 0 {
		l.cancel(cause)
	}
}

// keep has the client renew the lock until the lock ends or the client is closed.
func (l *Lock) keep() {
	l.client.locks.Store(l, nil)
	defer l.client.locks.Delete(l)
	select {
	case <-l.ctx.Done():
	case <-l.client.open.Done():
		l.end(newError(ErrClosed, "cancelled", "the client is closed"))
	}
	// Close waits for this release. A lost lock stays taken, so that its work has time to stop.
	if !errors.Is(l.Err(), ErrLost) {
		l.Release()
	}
}

// tick ends the lock if its time is up, or starts a renewal if one is due.
func (l *Lock) tick(now time.Duration) {
	if l.isDue(now) && l.Remaining() > 0 && l.renewing.CompareAndSwap(false, true) {
		go l.renew(l.ctx)
	}
}

func (l *Lock) isDue(now time.Duration) bool { return now >= l.validity.Load().renewAt }

// renew replaces the validity, which cannot revive a cancelled context. It retries every refusal
// except a loss, because another gateway may still accept the call.
func (l *Lock) renew(ctx context.Context) {
	defer l.renewing.Store(false)
	old := l.validity.Load()
	v, err := hedge(ctx, l.client, func(ctx context.Context, g gateway) (*validity, error) {
		sent := l.client.now()
		reply, err := invoke(ctx, g, g.Renew, &pb.RenewRequest{Handle: l.grant().Handle})
		if e, ok := err.(*Error); ok && e.kind == ErrLost {
			l.cancel(newError(ErrLost, e.Code, "%v was lost: %s", l, e.Message))
		} else if ok && ctx.Err() == nil {
			old.failure.Store(fmt.Sprintf(": %s: %s", e.Code, e.Message))
			e.kind = ErrUnavailable
		}
		return newValidity(sent, reply.GetValidFor()), err
	})
	if err == nil {
		l.validity.Store(v)
	}
}

package leasehold

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// A Lock is a granted lock, a leadership or a semaphore's permits. It is safe for concurrent use.
// Once it has ended, it never becomes valid again.
type Lock struct {
	client *Client
	key    string
	grant  func() *pb.Grant // a function, so that no logger can reach the secret handle
	ctx    context.Context
	cancel func(cause error)

	releaseOnce sync.Once
	releaseErr  error

	mu       sync.Mutex
	validity validity
	renewing bool
	failure  string // the latest failure since the last renewal, as the end of a message
	cause    error  // why the lock has ended
}

// A validity holds two times on the client's clock.
type validity struct{ renewAt, endAt time.Duration }

// newValidity counts from before the request was sent. It ends a twentieth early, which is more
// than two ticks of Client.poll, so the context is cancelled while the lock is still valid.
func newValidity(sent time.Duration, validFor *durationpb.Duration) validity {
	d := validFor.AsDuration()
	return validity{renewAt: sent + d/3, endAt: sent + d - d/20}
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
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(l.client.now())
}

// Remaining returns how long the lock stays valid without another renewal, or 0 if it has ended.
func (l *Lock) Remaining() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := l.client.now(); l.checkLocked(now) == nil {
		return l.validity.endAt - now
	}
	return 0
}

// Release cancels the lock's context, and then passes the lock to the next waiter. Stop the work
// that it protects first. Release takes at most 5 s; if it fails, the lock expires by itself.
//
// The error matches [ErrLost] or [ErrClosed] if the lock had already ended. Further calls return
// the same result.
func (l *Lock) Release() error {
	l.releaseOnce.Do(func() {
		cause := l.end(newError(ErrReleased, "not_owner", "%v was released", l))
		l.releaseErr = l.release() // even a lost lock may still block its key
		if !errors.Is(cause, ErrReleased) {
			l.releaseErr = cause
		}
	})
	return l.releaseErr
}

func (l *Lock) release() error {
	ctx, cancel := context.WithTimeout(context.Background(), least(l.client.config.TTL, answerTimeout))
	defer cancel()
	_, err := hedge(ctx, l.client, func(ctx context.Context, g gateway) (any, error) {
		return invoke(ctx, g, g.Release, &pb.ReleaseRequest{Handle: l.grant().Handle})
	})
	if e, ok := err.(*Error); ok && e.kind == ErrLost && e.OutcomeUnknown {
		return nil // an earlier attempt may have released the lock
	}
	return err
}

// end ends the lock unless it has ended before, and returns the first cause.
func (l *Lock) end(cause error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked(l.client.now()) == nil {
		l.cause = cause
		l.cancel(cause)
	}
	return l.cause
}

// checkLocked ends the lock if its time is up, and returns why the lock has ended, or nil.
func (l *Lock) checkLocked(now time.Duration) error {
	if l.cause == nil && now >= l.validity.endAt {
		l.cause = newError(ErrLost, "lease_lost", "%v was not renewed in time%s", l, l.failure)
		l.cancel(l.cause)
	}
	return l.cause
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
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked(now) == nil && now >= l.validity.renewAt && !l.renewing {
		l.renewing = true
		go l.extend()
	}
}

// extend renews the lock. An answer that comes after the end of the validity does not revive it.
func (l *Lock) extend() {
	v, err := l.renew(l.ctx)
	if e, ok := err.(*Error); ok && e.kind == ErrLost {
		l.end(newError(ErrLost, e.Code, "%v was lost: %s", l, e.Message))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.renewing = false
	if err == nil && l.checkLocked(l.client.now()) == nil {
		l.validity, l.failure = v, ""
	}
}

// renew asks for a new validity. It retries every refusal except a loss, because another gateway
// may still accept the call.
func (l *Lock) renew(ctx context.Context) (validity, error) {
	return hedge(ctx, l.client, func(ctx context.Context, g gateway) (validity, error) {
		sent := l.client.now()
		reply, err := invoke(ctx, g, g.Renew, &pb.RenewRequest{Handle: l.grant().Handle})
		if e, ok := err.(*Error); ok && e.kind != ErrLost && ctx.Err() == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.failure, e.kind = fmt.Sprintf(": %s: %s", e.Code, e.Message), ErrUnavailable
		}
		return newValidity(sent, reply.GetValidFor()), err
	})
}

package leasehold

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// A Lock is a granted lock, or granted permits of a semaphore. It is safe for concurrent use.
// Once it has ended, it never becomes valid again.
type Lock struct {
	client *Client
	key    string
	grant  func() *pb.Grant // a function, so that no logger can reach the secret handle
	ctx    context.Context
	cancel func(cause error)

	releaseOnce sync.Once
	releaseErr  *Error

	mu       sync.Mutex // acquired after Client.mu
	validity validity
	renewing bool
	failure  *Error // the latest failure of the renewal in progress
	cause    *Error // why the lock has ended
}

// A validity holds two times on the client's clock.
type validity struct{ renewAt, endAt time.Duration }

// newValidity counts from before the request was sent. It ends a twentieth early, which is more
// than two ticks of Client.maintain, so the context is cancelled while the lock is still valid.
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
func (l *Lock) String() string { return fmt.Sprintf("lock %q with fencing token %d", l.key, l.Token()) }

// Context returns a context that is cancelled when the lock is released or lost, and before its
// validity runs out. Its cause (see [context.Cause]) is the result of [Lock.Err]. It has the
// values of the context that acquired the lock, but not its deadline or cancellation.
//
// Its methods read the clock, so they report a loss immediately after a pause or a suspend.
// A context derived from it can take another 100 ms.
func (l *Lock) Context() context.Context { return lockContext{l} }

// Err returns nil while the lock is valid. After that, the error matches [ErrLost], [ErrReleased]
// or [ErrClosed].
func (l *Lock) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLocked(l.client.now()).orNil()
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
		l.releaseErr = l.client.release(l.grant().Handle) // even a lost lock may still block its key
		if cause.kind != ErrReleased {
			l.releaseErr = cause
		}
		l.client.ifOpen(func() { delete(l.client.locks, l) })
	})
	return l.releaseErr.orNil()
}

// end ends the lock unless it has ended before, and returns the first cause.
func (l *Lock) end(cause *Error) *Error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked(l.client.now()) == nil {
		l.cause = cause
		l.cancel(cause)
	}
	return l.cause
}

// checkLocked ends the lock if its time is up, and returns why the lock has ended, or nil.
func (l *Lock) checkLocked(now time.Duration) *Error {
	if l.cause == nil && now >= l.validity.endAt {
		l.cause = newError(ErrLost, "lease_lost", "%v was lost: it was not renewed in time", l)
		if f := l.failure; f != nil {
			l.cause.Message += fmt.Sprintf(": %s: %s", f.Code, f.Message)
		}
		l.cancel(l.cause)
	}
	return l.cause
}

// tick starts a renewal if one is due.
func (l *Lock) tick(now time.Duration) (lost bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if cause := l.checkLocked(now); cause != nil {
		return cause.kind == ErrLost
	}
	if now >= l.validity.renewAt && !l.renewing {
		l.renewing = true
		l.client.spawn(l.renew)
	}
	return false
}

func (l *Lock) renew() {
	v, err := l.client.renew(l.ctx, l.grant().Handle, func(failure *Error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.failure = failure
	})
	if err != nil {
		l.end(newError(ErrLost, err.Code, "%v was lost: %s", l, err.Message))
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkLocked(l.client.now()) == nil {
		l.validity, l.renewing, l.failure = v, false, nil
	}
}

// renew keeps trying until ctx ends or the cluster says that the lock has ended. No other refusal
// shortens the validity, and another gateway may still accept the call.
func (c *Client) renew(ctx context.Context, handle string, report func(*Error)) (validity, *Error) {
	again := func(err *Error) bool {
		report(err)
		return err.kind != ErrLost
	}
	return hedge(ctx, c, again, func(ctx context.Context, g gateway) (validity, *Error) {
		sent := c.now()
		reply, err := invoke(ctx, g, pb.LocksClient.Renew, &pb.RenewRequest{Handle: handle})
		return newValidity(sent, reply.GetValidFor()), err
	})
}

func (c *Client) release(handle string) *Error {
	ctx, cancel := context.WithTimeout(c.connected, least(least(c.ttl, c.retryTimeout), answerTimeout))
	defer cancel()
	var attempts atomic.Int32
	_, err := hedge(ctx, c, (*Error).transient, func(ctx context.Context, g gateway) (any, *Error) {
		attempts.Add(1)
		return invoke(ctx, g, pb.LocksClient.Release, &pb.ReleaseRequest{Handle: handle})
	})
	if err != nil && attempts.Load() > 1 { // another attempt may have released the lock
		if err.kind == ErrLost {
			return nil
		}
		err.OutcomeUnknown = true
	}
	return err
}

package leasehold

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "leasehold/leaseholdv1"
)

// A Lock is a granted lock, a leadership or a semaphore's permits. It is safe for concurrent use.
// Once it has ended, it never becomes valid again.
type Lock struct {
	client *Client
	want   *want
	grant  func() *pb.Grant // a function, so that no logger can reach the secret handle
	ctx    context.Context  // its cause is why the lock has ended
	cancel context.CancelCauseFunc

	validity atomic.Pointer[validity]
	renewing atomic.Bool
	reported atomic.Int64 // when Progress was last called, as the time since began
	began    time.Time

	minHoldEnd   time.Duration // on the client's clock
	releaseOnce  func() error
	released     context.Context // cancelled when the release has ended
	noteReleased context.CancelFunc
	isWorking    atomic.Bool // Run has begun its work
	isAbandoned  atomic.Bool
	checkers     checkers
	proclaiming  chan struct{} // full during Proclaim

	riskMu sync.Mutex
	risk   context.Context // cancelled while the lock is at risk; nil until somebody asks
	warn   context.CancelFunc
}

// newLock returns the lock of a grant whose request was sent at this time.
func newLock(ctx context.Context, c *Client, w *want, grant *pb.Grant, sent time.Duration) *Lock {
	l := &Lock{client: c, want: w, grant: func() *pb.Grant { return grant }, began: time.Now()}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.released, l.noteReleased = context.WithCancel(context.Background())
	l.releaseOnce, l.proclaiming = sync.OnceValue(l.release), make(chan struct{}, 1)
	l.validity.Store(l.newValidity(sent, grant.ValidFor))
	if w.hasMinHold {
		l.minHoldEnd = c.now() + w.ttl
	}
	return l
}

// Key returns the lock's key.
func (l *Lock) Key() string { return l.want.key }

// Token returns the fencing token, which is higher than that of every earlier grant of the key.
func (l *Lock) Token() uint64 { return l.used().grant().Token }

// Floor returns the lowest fencing token that a resource must still accept after it has seen this
// lock's. It differs from Token only for shared locks and permits.
func (l *Lock) Floor() uint64 { return l.used().grant().Floor }

// Slots returns the numbers of a semaphore's granted permits, from 0. Fence each one separately.
func (l *Lock) Slots() []uint32 { return append([]uint32(nil), l.used().grant().Slots...) }

// String returns the key and the fencing token.
func (l *Lock) String() string {
	return fmt.Sprintf("lock %q with fencing token %d", l.want.key, l.grant().Token)
}

// GoString is like String, so that %#v reads no field that a renewal changes.
func (l *Lock) GoString() string { return l.String() }

// Context returns a context that is cancelled when the lock is released or lost, and before its
// validity runs out. Its cause (see [context.Cause]) is the result of [Lock.Err]. It has the
// values of the context that acquired the lock, but not its deadline or cancellation.
//
// Its methods read the clock, so they report a loss immediately after a pause or a suspend.
// A context derived from it can take another 100 ms.
func (l *Lock) Context() context.Context { return lockContext{l.ctx, l.cancel, l} }

// Err returns nil while the lock is valid. After that, the error matches [ErrLost], [ErrReleased]
// or [ErrClosed].
func (l *Lock) Err() error { return l.used().cause() }

func (l *Lock) cause() error {
	l.remaining() // ends the lock if its time is up
	return context.Cause(l.ctx)
}

// Remaining returns how long the lock stays valid without another renewal, or 0 if it has ended.
func (l *Lock) Remaining() time.Duration { return l.used().remaining() }

// used notes that the calling goroutine relies on the lock. The library's own goroutines never call it.
func (l *Lock) used() *Lock {
	l.checkers.check(func() bool { return l.ctx.Err() == nil })
	return l
}

func (l *Lock) remaining() time.Duration {
	now, v := l.client.now(), l.validity.Load()
	if l.ctx.Err() != nil {
		return 0
	}
	if now >= v.endAt {
		failure, _ := v.failure.Load().(string)
		if !l.hasProgress() {
			failure = fmt.Sprintf(": no progress was reported within %v%s", l.want.progressTimeout, failure)
		}
		l.cancel(newError(ErrLost, "lease_lost", "%v was not renewed in time%s", l, failure))
	}
	return max(v.endAt-now, 0)
}

// AtRisk reports whether the lock is still valid, but has not been renewed for half its TTL. The
// next successful renewal ends that state.
func (l *Lock) AtRisk() bool { return l.remaining() > 0 && l.client.now() >= l.validity.Load().riskAt }

// WhenAtRisk returns a channel that is closed as soon as the lock is at risk. After the lock has
// recovered, call it again for the next time. A lock can also end without having been at risk, so
// wait for its context too.
func (l *Lock) WhenAtRisk() <-chan struct{} {
	l.riskMu.Lock()
	defer l.riskMu.Unlock()
	if l.risk == nil || l.risk.Err() != nil {
		l.risk, l.warn = context.WithCancel(context.Background())
	}
	if l.AtRisk() {
		l.warn()
	}
	return l.risk.Done()
}

func (l *Lock) announceRisk() {
	l.riskMu.Lock()
	defer l.riskMu.Unlock()
	if l.risk != nil && l.AtRisk() {
		l.warn()
	}
}

// end ends the lock, unless it has ended before or its time is up.
func (l *Lock) end(cause error) {
	if l.remaining() > 0 {
		l.cancel(cause)
	}
}

// lose ends the lock because a gateway says that it is gone.
func (l *Lock) lose(e *Error) { l.cancel(newError(ErrLost, e.Code, "%v was lost: %s", l, e.Message)) }

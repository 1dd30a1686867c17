package leasehold

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// Release cancels the lock's context, and then passes the lock to the next waiter. Stop the work
// that it protects first. Release takes at most 5 s; if it fails, the lock expires by itself.
// It does not wait for the end of a minimum hold: the cluster frees the key then.
//
// The error matches [ErrLost] or [ErrClosed] if the lock had already ended. Further calls return
// the same result.
func (l *Lock) Release() error { return l.releaseOnce() }

// Abandon gives the lock up after its work has failed, and may have writes in flight. The key
// stays taken for at least the [LockDelay]. Otherwise Abandon is the same as [Lock.Release]. It does
// nothing after a release, so defer it, and call Release when the work has succeeded.
//
// Another goroutine that has called Err on the lock or its context, or has read its token, may be in
// the middle of a step. The lock then passes on in the background: when that goroutine has ended or
// its next check has failed, or at the latest after the TTL.
//
// [Lock.Remaining] counts as a check too, as does Err of a context from [context.WithValue]. Done does
// not count, and neither do contexts from [context.WithTimeout] or [context.WithCancel]. A pool's idle
// worker looks like a busy one, and keeps the key for the TTL unless it checks again. On processors
// other than x86-64 and ARM64, so does a goroutine that has ended.
//
// A lock-delay that is longer than [Lock.Remaining] begins only when the lock has expired.
func (l *Lock) Abandon() error {
	abandoned := newError(ErrReleased, "not_owner", "%v was abandoned", l)
	abandoned.interrupts = true
	l.checkers.removeCaller()
	l.isAbandoned.Store(true)
	l.end(abandoned)
	return l.Release()
}

// release also asks the cluster to release a lost lock, which may still block its key.
func (l *Lock) release() error {
	defer l.noteReleased()
	l.end(newError(ErrReleased, "not_owner", "%v was released", l))
	cause := l.cause().(*Error)
	if !l.isAbandoned.Load() || l.checkers.letGoSoon() {
		return unlessReleased(cause, l.passOn(cause))
	}
	if l.client.beginTask() {
		go l.passOnAfterCheckers(cause)
	}
	return unlessReleased(cause, nil)
}

// passOnAfterCheckers leaves the lock to expire if they outlast its validity or the client.
func (l *Lock) passOnAfterCheckers(cause *Error) {
	defer l.client.tasks.Done()
	for l.client.now() < l.validity.Load().endAt {
		isOpen := sleep(l.client.open, 10*time.Millisecond)
		if isOpen && !l.checkers.haveLetGo() {
			continue
		}
		if l.checkers.letGoSoon() {
			l.passOn(cause)
		}
		return
	}
}

func (l *Lock) passOn(cause *Error) error {
	keepUntil := l.minHoldEnd
	if delay := l.want.lockDelay; delay > 0 && (cause.interrupts || cause.kind == ErrLost) {
		delayEnd := l.client.now() + delay
		if cause.kind == ErrLost || delayEnd > l.validity.Load().endAt {
			return nil // the lock expires, and the cluster applies the delay
		}
		keepUntil = max(keepUntil, delayEnd)
	}
	return l.giveBack(keepUntil, cause.kind == ErrLost)
}

// unlessReleased returns the cause of a lock's end, or for a release, how that went.
func unlessReleased(cause *Error, err error) error {
	if cause.kind != ErrReleased {
		return cause
	}
	if e, ok := err.(*Error); ok && e.kind == ErrLost && e.OutcomeUnknown {
		return nil // an earlier attempt may have released the lock
	} else if ok && e.kind == context.DeadlineExceeded {
		e.kind = ErrUnavailable // the caller has set no deadline
	}
	return err
}

// discard gives back a lock that no caller has seen, so that no minimum hold or lock-delay applies.
func (l *Lock) discard() { l.giveBack(0, false) }

// giveBack asks the cluster to end the lock at this time, or now if that has passed.
func (l *Lock) giveBack(at time.Duration, lost bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), min(l.want.ttl, answerTimeout))
	defer cancel()
	through := func(c *Client) error {
		_, err := hedge(ctx, c, func(ctx context.Context, g *gateway) (any, error) {
			return nil, otherClusterIsUnavailable(l.sendRelease(ctx, g, at-c.now(), lost))
		})
		return err
	}
	err := through(l.client)
	if errors.Is(err, ErrClosed) && l.client.now() < l.validity.Load().endAt {
		return l.client.reconnected(through)
	}
	return err
}

func (l *Lock) sendRelease(ctx context.Context, g *gateway, delay time.Duration, lost bool) error {
	cause, _ := l.cause().(*Error)
	failed := !lost && cause != nil && cause.interrupts
	if delay <= 0 {
		_, err := invoke(ctx, g, g.Release, &pb.ReleaseRequest{Handle: l.grant().Handle, Lost: lost, Failed: failed})
		return err
	}
	request := &pb.ReleaseLaterRequest{Handle: l.grant().Handle, Delay: durationpb.New(delay)}
	if failed {
		// The lock-delay follows, and counts towards the minimum hold.
		request.AbandonAfter = durationpb.New(max(delay-l.want.lockDelay, 0))
	}
	_, err := invoke(ctx, g, g.ReleaseLater, request)
	return err
}

// keep has the client renew the lock until the lock ends or the client is closed.
func (l *Lock) keep() {
	l.client.locks.Store(l, nil)
	defer l.client.locks.Delete(l)
	select {
	case <-l.ctx.Done():
	case <-l.client.open.Done():
		closed := errClosed()
		closed.interrupts = true
		l.end(closed)
	}
	switch err := l.cause(); {
	case errors.Is(err, ErrClosed):
		l.awaitWork()
	case errors.Is(err, ErrReleased):
		l.Release() // Close waits for it. A lost lock stays taken, so that its work has time to stop.
	}
}

// awaitWork gives the work of [Client.Run] time to return and release the lock, before Close goes on.
func (l *Lock) awaitWork() {
	if l.isWorking.Load() {
		sleep(l.released, min(answerTimeout, l.validity.Load().endAt-l.client.now()))
	}
}

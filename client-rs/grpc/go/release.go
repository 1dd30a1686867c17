package leasehold

import (
	"context"
	"errors"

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

// Abandon gives the lock up after its work was interrupted, and may have writes in flight. The key
// stays taken for the [LockDelay]. Without one, Abandon is the same as [Lock.Release].
func (l *Lock) Abandon() error {
	if l.want.lockDelay > 0 {
		abandoned := newError(ErrReleased, "not_owner", "%v was abandoned", l)
		abandoned.needsDelay = true
		l.end(abandoned)
	}
	return l.Release()
}

// release also asks the cluster to release a lost lock, which may still block its key, unless that
// would skip its lock-delay.
func (l *Lock) release() error {
	l.end(newError(ErrReleased, "not_owner", "%v was released", l))
	cause := l.Err().(*Error)
	var err error
	if l.want.lockDelay == 0 || cause.kind != ErrLost && !cause.needsDelay {
		err = l.giveBack()
	}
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
func (l *Lock) discard() {
	l.keepUntil = 0
	l.giveBack()
}

// giveBack asks the cluster to end the lock, but not before the end of its minimum hold.
func (l *Lock) giveBack() error {
	ctx, cancel := context.WithTimeout(context.Background(), min(l.want.ttl, answerTimeout))
	defer cancel()
	_, err := hedge(ctx, l.client, func(ctx context.Context, g *gateway) (any, error) {
		return nil, otherClusterIsUnavailable(l.sendRelease(ctx, g))
	})
	return err
}

func (l *Lock) sendRelease(ctx context.Context, g *gateway) error {
	handle, left := l.grant().Handle, l.keepUntil-l.client.now()
	if left <= 0 {
		_, err := invoke(ctx, g, g.Release, &pb.ReleaseRequest{Handle: handle})
		return err
	}
	_, err := invoke(ctx, g, g.ReleaseLater, &pb.ReleaseLaterRequest{Handle: handle, Delay: durationpb.New(left)})
	if isUnimplemented(err) {
		return nil // the lock expires, which takes at least as long
	}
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
		closed.needsDelay = l.want.lockDelay > 0 && l.isWorking.Load()
		l.end(closed)
	}
	switch cause := l.Err().(*Error); {
	case errors.Is(cause, ErrLost): // it stays taken, so that its work has time to stop
	case cause.needsDelay:
		// If the lock expires first or the client is closed, the cluster applies the delay.
		if sleep(l.client.open, l.want.lockDelay) {
			l.giveBack()
		}
	default:
		l.Release() // Close waits for this
	}
}

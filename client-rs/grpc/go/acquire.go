package leasehold

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "leasehold/leaseholdv1"
)

// A LockOption changes what [Client.Lock] or [Client.TryLock] asks for.
type LockOption struct{ apply func(*pb.AcquireRequest) }

// Shared asks for a lock that admits other shared holders, but no exclusive one.
func Shared() LockOption {
	return LockOption{func(r *pb.AcquireRequest) { r.Mode = pb.Mode_MODE_SHARED }}
}

// Permits asks for count permits of a semaphore that has capacity permits, at most 1024. All
// callers must state the same capacity.
func Permits(count, capacity uint32) LockOption {
	return LockOption{func(r *pb.AcquireRequest) {
		r.Mode, r.Permits, r.Limit = pb.Mode_MODE_PERMITS, count, capacity
	}}
}

// Value attaches up to 4096 bytes that readers of the key see, such as the holder's address.
func Value(value []byte) LockOption {
	return LockOption{func(r *pb.AcquireRequest) { r.Value = value }}
}

// Lock waits in the key's queue until it gets the lock or ctx ends. The wait continues through
// outages of the cluster. Locks are exclusive by default, and are not reentrant.
//
// The context limits only the wait. The client renews the lock until you call [Lock.Release].
func (c *Client) Lock(ctx context.Context, key string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, &pb.AcquireRequest{Key: key}, options)
}

// TryLock is like [Client.Lock], but fails with [ErrHeld] instead of joining the queue.
func (c *Client) TryLock(ctx context.Context, key string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, &pb.AcquireRequest{Key: key, Wait: durationpb.New(0)}, options)
}

// acquire repeats a request until it has a grant that is known to be valid.
func (c *Client) acquire(ctx context.Context, template *pb.AcquireRequest,
	options []LockOption) (lock *Lock, err error) {
	for _, option := range options {
		if option.apply != nil {
			option.apply(template)
		}
	}
	// For a count of 0, a gateway would grant one permit.
	if template.Mode == pb.Mode_MODE_PERMITS && (template.Permits == 0 || template.Limit == 0) {
		return nil, newError(nil, "permits_out_of_range", "the count and the capacity must be at least 1")
	}
	request, patient := c.newRequest(ctx, template), template.Wait == nil
	err = c.retry(ctx, patient, func(g gateway) (err error) {
		var e *Error
		if lock, err = c.await(ctx, g, request); !errors.As(err, &e) {
			return err
		}
		switch {
		case e.kind == ErrLost: // a gateway would repeat the lost grant for this id
			request, e.kind = c.newRequest(ctx, template), ErrUnavailable
		case e.Code == "timed_out" && request.Wait.AsDuration() > 0:
			// Callers expect ctx.Err() to agree with the error. After a suspend, time may be left.
			if sleep(ctx, 2*maxLead) {
				request = c.newRequest(ctx, template)
			}
			e.kind = cmp.Or(ctx.Err(), ErrUnavailable)
		default:
			e.askAgain = e.sent && !e.answered
		}
		return e
	})
	return lock, err
}

// maxLead limits how long before a deadline the cluster ends a wait.
const maxLead = 250 * time.Millisecond

// newRequest returns a request with a new id. A gateway recognises a retry only if no field has
// changed. The cluster ends the wait just before the deadline, so that the outcome is known.
func (c *Client) newRequest(ctx context.Context, template *pb.AcquireRequest) *pb.AcquireRequest {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic(err) // as rand.Read itself does since Go 1.24
	}
	r := proto.Clone(template).(*pb.AcquireRequest)
	r.RequestId = hex.EncodeToString(id[:])
	r.Ttl, r.Label = durationpb.New(c.config.TTL), c.config.Label
	deadline, _ := ctx.Deadline() // without one, left is negative
	if left := time.Until(deadline); r.Wait == nil && 2*time.Millisecond < left && left < 24*time.Hour {
		r.Wait = durationpb.New(left - min(left/10, maxLead))
	}
	return r
}

// linger is how long an abandoned call stays open after its start or its deadline.
const linger = 500 * time.Millisecond

// await makes one attempt, on a goroutine that looks after the grant until it is released or lost.
// ErrLost means that any grant of this request has ended or is being released.
//
// A cancellation that crosses a grant would block the key for a TTL. So while an answer is
// imminent, an abandoned call stays open in the background.
func (c *Client) await(ctx context.Context, g gateway, r *pb.AcquireRequest) (*Lock, error) {
	if c.open.Err() != nil || !c.tasks.TryRLock() {
		return nil, newError(ErrClosed, "cancelled", "the client is closed")
	}
	waiting, stopWaiting := c.supervise(ctx, g, r.Key)
	defer stopWaiting()
	call, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	granted, failed, began := make(chan *Lock), make(chan error, 1), time.Now()
	go func() {
		defer c.tasks.RUnlock()
		defer hangUp()
		lock, err := c.obtain(call, g, r)
		if err != nil {
			failed <- err
			return
		}
		select {
		case granted <- lock:
			lock.keep()
		case <-waiting.Done():
			lock.Release()
		}
	}()
	var err error
	select {
	case lock := <-granted:
		return lock, nil
	case err = <-failed:
		return nil, err
	case <-waiting.Done():
		err = g.abandoned(ErrLost, "deadline", "the wait ended without an answer")
	case <-c.open.Done():
		err = g.abandoned(ErrClosed, "cancelled", "the client is closed")
	}
	if ctx.Err() == context.DeadlineExceeded {
		began = time.Now()
	}
	time.AfterFunc(linger-time.Since(began), hangUp)
	return nil, err
}

// obtain turns a request into a valid lock. The wait counts against the grant's validity, so a
// grant that took long is renewed first.
func (c *Client) obtain(ctx context.Context, g gateway, r *pb.AcquireRequest) (*Lock, error) {
	sent := c.now()
	grant, err := invoke(ctx, g, g.Acquire, r)
	if err != nil {
		return nil, err
	}
	l := &Lock{client: c, key: r.Key, grant: func() *pb.Grant { return grant }}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	l.releaseOnce = sync.OnceValue(l.release)
	l.validity.Store(newValidity(sent, grant.ValidFor))
	limited, cancel := context.WithTimeout(ctx, c.config.TTL)
	defer cancel()
	if l.isDue(c.now()) {
		l.renew(limited)
	}
	if loss, ok := l.Err().(*Error); ok {
		l.Release()
		return nil, g.abandoned(ErrLost, "deadline", "the grant was not confirmed: "+loss.Message)
	}
	return l, nil
}

package leasehold

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"time"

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
func Permits(count, capacity int) LockOption {
	return LockOption{func(r *pb.AcquireRequest) {
		r.Mode, r.Permits, r.Limit = pb.Mode_MODE_PERMITS, 0, 0
		if 0 < count && count <= capacity && capacity == int(int32(capacity)) {
			r.Permits, r.Limit = uint32(count), uint32(capacity)
		}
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
	lock, err := c.lock(ctx, key, false, options)
	return lock, c.explain(ctx, err).orNil()
}

// TryLock is like [Client.Lock], but fails with [ErrHeld] instead of joining the queue.
func (c *Client) TryLock(ctx context.Context, key string, options ...LockOption) (*Lock, error) {
	limited, cancel := context.WithTimeout(ctx, c.retryTimeout)
	defer cancel()
	lock, err := c.lock(limited, key, true, options)
	return lock, c.explain(ctx, err).orNil()
}

func (c *Client) lock(ctx context.Context, key string, try bool, options []LockOption) (*Lock, *Error) {
	r := &pb.AcquireRequest{Key: key, Ttl: durationpb.New(c.ttl), Label: c.label}
	for _, option := range options {
		if option.apply != nil {
			option.apply(r)
		}
	}
	if r.Mode == pb.Mode_MODE_PERMITS && r.Permits == 0 {
		return nil, newError(nil, "permits_out_of_range", "Permits needs 1 <= count <= capacity <= 1024")
	}
	return c.acquire(ctx, key, func(ctx context.Context, g gateway, t ticket) (*pb.Grant, *Error) {
		r.RequestId, r.Wait = t.id, t.wait
		if try {
			r.Wait = durationpb.New(0)
		}
		return invoke(ctx, g, pb.LocksClient.Acquire, r)
	})
}

// A ticket holds the fields that must stay the same for a gateway to recognise a retry.
type ticket struct {
	id   string
	wait *durationpb.Duration
}

// newTicket lets the cluster end the wait just before the deadline, so that the outcome is known.
func newTicket(ctx context.Context) ticket {
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		panic(err) // as rand.Read itself does since Go 1.24
	}
	t := ticket{id: hex.EncodeToString(id[:])}
	if deadline, ok := ctx.Deadline(); ok {
		if left := time.Until(deadline); left < 2*time.Millisecond {
			t.wait = durationpb.New(time.Millisecond) // zero would not wait at all
		} else if left < 24*time.Hour {
			t.wait = durationpb.New(left - least(left/10, 250*time.Millisecond))
		}
	}
	return t
}

// A grantCall makes one call of Acquire or Campaign.
type grantCall func(context.Context, gateway, ticket) (*pb.Grant, *Error)

// acquire repeats a request until it has a grant that is known to be valid.
func (c *Client) acquire(parent context.Context, key string, request grantCall) (*Lock, *Error) {
	if !c.ifOpen(func() { c.tasks.Add(1) }) {
		return nil, closedError()
	}
	defer c.tasks.Done()
	ctx, cancel := c.untilClose(parent)
	defer cancel()
	var lock *Lock
	t := newTicket(ctx)
	err := c.retry(ctx, (*Error).transient, func(g gateway) *Error {
		sent := c.now()
		grant, err := c.await(ctx, request, g, t)
		if err == nil {
			if lock, err = c.adopt(ctx, key, grant, newValidity(sent, grant.ValidFor)); err == nil {
				return nil
			}
			c.spawn(func() { c.release(grant.Handle) })
			err.sent, err.OutcomeUnknown = true, true
		}
		if grant != nil || err.kind == ErrLost { // the ticket's grant is gone, so queue again
			t, err.kind = newTicket(ctx), ErrUnavailable
		}
		return err
	})
	if err != nil && err.Code == "timed_out" && t.wait != nil {
		<-ctx.Done() // callers expect ctx.Err() to agree with the error
		err.kind = context.DeadlineExceeded
	}
	return lock, err
}

// linger is how long an abandoned call stays open after its start or its deadline.
const linger = 500 * time.Millisecond

// await makes a call, and returns when it ends or ctx does. A cancellation that crosses a grant
// blocks the key for a TTL. So while an answer is imminent, an abandoned call stays open in the
// background, and its grant is released.
func (c *Client) await(ctx context.Context, request grantCall, g gateway, t ticket) (*pb.Grant, *Error) {
	if err := ctx.Err(); err != nil {
		return nil, newError(ErrUnavailable, "deadline", "%v", err)
	}
	open, cancel := context.WithCancel(valuesOnly{context.Background(), ctx})
	results, began := make(chan result[*pb.Grant], 1), time.Now()
	go func() {
		defer cancel()
		grant, err := request(open, g, t)
		results <- result[*pb.Grant]{value: grant, err: err}
	}()
	select {
	case r := <-results:
		return r.value, r.err
	case <-ctx.Done():
	}
	c.spawn(func() {
		delay := linger
		if ctx.Err() == context.Canceled {
			delay -= time.Since(began)
		}
		defer time.AfterFunc(delay, cancel).Stop()
		if r := <-results; r.err == nil {
			c.release(r.value.Handle)
		}
	})
	err := newError(ErrUnavailable, "deadline", "gateway %s: %v", g.address, ctx.Err())
	err.OutcomeUnknown = true
	return nil, err
}

// adopt turns a grant into a lock that the client renews. The wait counts against the grant's
// validity, so a grant that took long is renewed first.
func (c *Client) adopt(ctx context.Context, key string, grant *pb.Grant, v validity) (*Lock, *Error) {
	if c.now() >= v.renewAt {
		limited, cancel := context.WithTimeout(ctx, c.ttl)
		defer cancel()
		var err *Error
		if v, err = c.renew(limited, grant.Handle, func(*Error) {}); err != nil {
			return nil, err
		}
	}
	l := &Lock{client: c, key: key, grant: func() *pb.Grant { return grant }, validity: v}
	l.ctx, l.cancel = withCancelCause(valuesOnly{context.Background(), ctx})
	if l.Err() != nil {
		return nil, newError(ErrUnavailable, "deadline", "the grant was confirmed too late for its TTL")
	}
	if !c.ifOpen(func() { c.locks[l] = struct{}{} }) {
		return nil, closedError()
	}
	return l, nil
}

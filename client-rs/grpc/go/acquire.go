package leasehold

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// Lock waits in the key's queue until it gets the lock or ctx ends. The wait continues through
// outages of the cluster. Locks are exclusive by default, and are not reentrant.
//
// The context limits only the wait. The client renews the lock until you call [Lock.Release]. If
// the wait ends first, the client withdraws the request in the background, so that no unseen
// grant keeps the key taken. Close waits up to 2 s for that. Only the gateway that got the request can
// withdraw it, so if that crashes or stays unreachable, the key can stay taken for one TTL.
func (c *Client) Lock(ctx context.Context, key string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, &want{key: key, ttl: c.config.TTL}, options)
}

// TryLock is like [Client.Lock], but fails with [ErrHeld] instead of joining the queue.
func (c *Client) TryLock(ctx context.Context, key string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, &want{key: key, ttl: c.config.TTL, isTry: true}, options)
}

// acquire repeats a request until it has a grant that is known to be valid.
func (c *Client) acquire(ctx context.Context, w *want, options []LockOption) (lock *Lock, err error) {
	if err := w.apply(options); err != nil {
		return nil, err
	}
	if !c.beginTask() {
		return nil, errClosed()
	}
	defer c.tasks.Done()
	c.pace.fit(w.ttl, w.progressTimeout)
	waiting, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	defer context.AfterFunc(c.open, stopWaiting)()

	a := &acquisition{client: c, request: c.newRequest(ctx, w)}
	err = c.retry(waiting, !w.isTry, func(g *gateway) (err error) {
		lock, err = a.attempt(waiting, g)
		return err
	})
	if err == nil {
		return lock, nil
	}
	a.settle()
	if e := err.(*Error); e.kind == context.Canceled && ctx.Err() == nil {
		e.kind, e.Message = ErrClosed, errClosed().Message
	}
	return nil, err
}

// An acquisition is the state of one call of acquire.
type acquisition struct {
	client  *Client
	request request
	// doubtful is where the request may have a grant whose reply was lost, or nil. Its channel is
	// kept open until done is called.
	doubtful *gateway
	done     func()
}

// attempt sends the request to g. Its error says whether the caller should make another.
func (a *acquisition) attempt(ctx context.Context, g *gateway) (*Lock, error) {
	if a.doubtful != nil && a.doubtful.route != g.route {
		a.restart(ctx) // g cannot repeat that grant, and would queue the request behind it
	}
	lock, err := a.await(ctx, g)
	var e *Error
	if !errors.As(err, &e) {
		a.forget()
		return lock, err
	}
	switch {
	case e.kind == ErrLost: // a gateway would repeat the lost grant for this id
		a.restart(ctx)
		e.kind = ErrUnavailable
	case e.Code == "timed_out" && a.request.wait.AsDuration() > 0:
		// Callers expect ctx.Err() to agree with the error. After a suspend, time may be left.
		if sleep(ctx, 2*maxLead) {
			a.restart(ctx)
		}
		e.kind = cmp.Or(ctx.Err(), ErrUnavailable)
	case e.lacksRoom() && !a.request.isTry:
		e.kind = ErrUnavailable
	case e.OutcomeUnknown:
		e.askAgain = e.reached && !e.answered
		if a.doubtful == nil {
			a.doubtful, a.done = g, g.use()
		}
	}
	return nil, e
}

// restart gives the request up for one with a new id.
func (a *acquisition) restart(ctx context.Context) {
	a.settle()
	a.request = a.client.newRequest(ctx, a.request.want)
}

// settle withdraws the request in the background if it is in doubt.
func (a *acquisition) settle() {
	g, r, done := a.doubtful, a.request, a.done
	if g == nil {
		return
	}
	a.doubtful = nil
	a.client.spawn(func() {
		defer done()
		a.client.withdraw(g, r)
	})
}

// forget ends the doubt without a withdrawal, because the request's grant is in use.
func (a *acquisition) forget() {
	if a.doubtful != nil {
		a.doubtful = nil
		a.done()
	}
}

// linger is how long an abandoned call stays open after its start or its deadline, if it cannot be
// withdrawn. Its answer is imminent then, and may be a grant.
const linger = 500 * time.Millisecond

// await makes the call, on a goroutine that looks after the grant until it is released or lost.
// ErrLost means that any grant of this request has ended or is being given back.
func (a *acquisition) await(ctx context.Context, g *gateway) (*Lock, error) {
	c, r := a.client, a.request
	waiting, stopWaiting := c.supervise(ctx, g, r.key)
	defer stopWaiting()
	call, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	granted, failed, began := make(chan *Lock), make(chan error, 1), time.Now()
	c.spawn(func() {
		defer hangUp()
		lock, err := c.obtain(call, g, r)
		if err != nil {
			failed <- err
			return
		}
		if ended(ctx) { // a select would choose at random
			lock.discard()
			return
		}
		select {
		case granted <- lock:
			lock.keep()
		case <-waiting.Done():
			lock.discard()
		}
	})
	select {
	case lock := <-granted:
		return lock, nil
	case err := <-failed:
		return nil, err
	case <-waiting.Done():
	}
	if ctx.Err() == context.DeadlineExceeded {
		began = time.Now()
	}
	if a.doubtful == g {
		a.forget()
	}
	c.spawn(func() {
		defer hangUp()
		if !c.withdraw(g, r) {
			sleep(call, linger-time.Since(began))
		}
	})
	return nil, g.abandoned(ErrLost, "deadline", "the wait ended without an answer")
}

// obtain turns a request into a valid lock. The wait counts against the grant's validity, so a
// grant that took long is renewed first.
func (c *Client) obtain(ctx context.Context, g *gateway, r request) (*Lock, error) {
	sent := c.now()
	grant, err := r.send(ctx, g)
	if err != nil {
		return nil, err
	}
	if grant.ValidFor == nil {
		return nil, g.stranger("a grant without a validity")
	}
	l := newLock(ctx, c, r.want, grant, sent)
	if r.lockDelay > 0 && grant.LockDelay == nil {
		l.discard()
		return nil, newError(nil, "unsupported_version",
			"gateway %v ignores lock-delays: upgrade it", g.route)
	}
	limited, cancel := context.WithTimeout(ctx, r.ttl)
	defer cancel()
	if l.isDue(c.now()) {
		l.renew(limited, func() bool { return true })
	}
	if loss, ok := l.cause().(*Error); ok {
		l.discard()
		return nil, g.abandoned(ErrLost, "deadline", "the grant was not confirmed: "+loss.Message)
	}
	l.Progress()
	return l, nil
}

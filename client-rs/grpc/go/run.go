package leasehold

import (
	"context"
	"errors"
)

// Run waits for a lock like [Client.Lock], calls work, and releases the lock when work returns.
//
// The context of work ends with ctx or with the lock. If ctx ends, the lock is still renewed until
// work returns. Work that was interrupted in this way, returns an error, or panics has its lock
// abandoned: see [Lock.Abandon].
//
// Run returns the error of work, joined with that of the release. So it matches [ErrLost] if the
// lock was lost, even if work has not noticed. After a loss, [context.Cause] gives the reason for
// the context of work, and for those derived from it.
func (c *Client) Run(ctx context.Context, key string, work func(context.Context, *Lock) error,
	options ...LockOption) error {
	lock, err := c.Lock(ctx, key, options...)
	if err != nil {
		return err
	}
	defer lock.Abandon() // has no effect after a release
	working, cancel := lock.within(ctx)
	defer cancel()
	lock.isWorking.Store(true)
	err = work(working, lock)
	end := lock.Release
	if err != nil || working.Err() != nil {
		end = lock.Abandon
	}
	ended := end()
	switch {
	case ended == nil:
		return err
	case err == nil, errors.Is(err, ended), errors.Is(err, context.Canceled) && ctx.Err() == nil:
		return ended // a caller would take context.Canceled for its own shutdown
	}
	return errors.Join(err, ended)
}

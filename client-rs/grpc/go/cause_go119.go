//go:build !go1.20

package leasehold

import "context"

// Contexts have no cause before Go 1.20, so only Lock.Err reports it.
func withCancelCause(parent context.Context) (context.Context, func(error)) {
	ctx, cancel := context.WithCancel(parent)
	return ctx, func(error) { cancel() }
}

//go:build go1.20

package leasehold

import (
	"context"
	"testing"
	"time"
)

func TestCauseReachesDerivedContexts(t *testing.T) {
	f := newFake(t, 1)
	lost, released := f.hold().Context(), f.hold()
	derived, cancel := context.WithTimeout(lost, time.Hour)
	defer cancel()
	Is(t, context.Cause(lost), nil)
	released.Release()
	f.advance(validFor)
	Is(t, context.Cause(lost), ErrLost)
	Is(t, context.Cause(derived), ErrLost)
	Is(t, context.Cause(released.Context()), ErrReleased)
	late, cancel := context.WithCancel(lost)
	defer cancel()
	Is(t, context.Cause(late), ErrLost)
}

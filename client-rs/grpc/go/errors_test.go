package leasehold

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	pb "leasehold/leaseholdv1"
)

// The cluster's clock runs while this machine is suspended, but a context's deadline does not.
func TestWaitThatTimesOutEarlyContinues(t *testing.T) {
	f := newFake(t, 1)
	ctx, cancel := context.WithTimeout(background, time.Hour)
	defer cancel()
	var first, second pb.AcquireRequest
	err := Async(func() error { return ErrorOf(f.Lock(ctx, "k")) })
	f.next("Acquire", &first).refuse(codes.Aborted, "timed_out")
	f.next("Acquire", &second).refuse(codes.Aborted, "timed_out")
	Equal(t, second.RequestId != first.RequestId, true)
	Equal(t, second.Wait.AsDuration() < first.Wait.AsDuration(), true)
	f.Close()
	Is(t, Receive(t, err), ErrClosed)
}

func TestUnconfirmedGrantNamesTheRefusal(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.TTL = time.Second })
	f.config.RetryTimeout = 900 * time.Millisecond
	Eventually(t, func() bool { // on a busy machine, the time can be up before any refusal
		result := Async(func() error { return ErrorOf(f.TryLock(background, "k")) })
		for {
			select {
			case acquire := <-f.calls["Acquire"]:
				f.advance(time.Minute)
				acquire.reply(granted)
			case renew := <-f.calls["Renew"]:
				renew.refuse(codes.Unauthenticated, "identity_refused")
			case err := <-result:
				return strings.Contains(Fails(t, err, "deadline", "not confirmed").Message, "identity_refused")
			}
		}
	})
}

func TestUnansweredWaitNamesAnEarlierRefusal(t *testing.T) {
	f := newFake(t, 1)
	ctx, cancel := context.WithCancel(background)
	err := Async(func() error { return ErrorOf(f.Lock(ctx, "k")) })
	f.next("Acquire").refuse(codes.Unavailable, "no_quorum")
	f.next("Acquire")
	cancel()
	Fails(t, Receive(t, err), "cancelled", "no_quorum")
}

func TestReleaseWithoutAGatewayIsUnavailable(t *testing.T) {
	f := newFake(t, 1, func(c *Config) { c.TTL = time.Second })
	lock := f.hold()
	f.servers[0].Stop()
	Is(t, lock.Release(), ErrUnavailable)
	Equal(t, errors.Is(lock.Release(), context.DeadlineExceeded), false)
}
